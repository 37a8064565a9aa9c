/** Encodes and decodes JSON, and refuses the values that `JSON.stringify` and `JSON.parse` would silently change. */

import { types } from "node:util";
import { replaceLongIntegers } from "../../core/long-integers.js";
import { bytesIn, marksToEscapes, parseWithBytes, tagBytes } from "./bytes.js";

const MAX_DEPTH = 1000;
const MAX_PATH_LENGTH = 100;

/** Marks a record whose row has unknown fields. It is the only symbol that a state may have as a key. */
export const ORIGIN = Symbol("leasehold.origin");

/** Encodes a state. An error names the bad value by a path that begins with `name`. */
export function toJson(name: string, value: unknown): string {
  check(name, value);
  return JSON.stringify(value);
}

/** Like `toJson`, for an argument, a result or an entry, which may contain bytes. */
export function toJsonWithBytes(name: string, value: unknown): string {
  const bytes = { found: false };
  check(name, value, bytes);
  return bytes.found ? marksToEscapes(JSON.stringify(tagBytes(value))) : JSON.stringify(value);
}

/**
 * Throws if `value` is not JSON. Bytes are allowed only if `bytes` is given. `bytes.found` is then set if the value has
 * bytes, or an object that looks like encoded bytes.
 */
function check(name: string, value: unknown, bytes?: { found: boolean }): void {
  const fault = findFault(value, 0, bytes);
  if (fault) throw new TypeError(`${name}${fault.path.slice(0, MAX_PATH_LENGTH)} is ${fault.what}, which is not JSON`);
}

/** Like `JSON.parse`, but throws at an integer that a `number` would round. Another language may have written one. */
export function fromJson(text: string): unknown {
  return JSON.parse(replaceLongIntegers(text, refuseIfRounded));
}

export function fromJsonWithBytes(text: string): unknown {
  return parseWithBytes(replaceLongIntegers(text, refuseIfRounded));
}

/** Like `fromJsonWithBytes`, but gives an integer that a `number` would round as a string of its digits. */
export function fromJsonKeepingDigits(text: string): unknown {
  return parseWithBytes(replaceLongIntegers(text, (digits) => (isExact(digits) ? digits : `"${digits}"`)));
}

function isExact(digits: string): boolean {
  return String(Number(digits)) === digits;
}

function refuseIfRounded(digits: string): string {
  if (isExact(digits)) return digits;
  throw new RangeError("it has an integer beyond 2^53, which JavaScript would change; store that as a string");
}

/** The first part of `value` that is not JSON, with its path. */
function findFault(
  value: unknown,
  depth: number,
  bytes?: { found: boolean },
): { path: string; what: string } | undefined {
  if (value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value)) return;
  if (typeof value === "number" || value === undefined) return { path: "", what: String(value) };
  if (typeof value !== "object") return { path: "", what: `a ${typeof value}` };
  if (depth === MAX_DEPTH) return { path: "", what: `circular or deeper than ${MAX_DEPTH} levels` };

  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      const fault = findFault(value[index], depth + 1, bytes);
      if (fault) return { ...fault, path: `[${index}]${fault.path}` };
    }
    return;
  }

  // Recognise a plain object by the length of its prototype chain, because a test runner's sandbox has an
  // `Object.prototype` of its own.
  const prototype = Object.getPrototypeOf(value);
  if (prototype && Object.getPrototypeOf(prototype)) {
    if (!bytes || !types.isUint8Array(value)) {
      return { path: "", what: `an instance of ${prototype.constructor?.name}` };
    }
    bytes.found = true;
    return;
  }

  if (Object.getOwnPropertySymbols(value).some((symbol) => symbol !== ORIGIN)) {
    return { path: "", what: "an object with a symbol as a key" };
  }
  if (bytes && bytesIn(value)) bytes.found = true;
  for (const name of Object.keys(value)) {
    const field = (value as Record<string, unknown>)[name];
    const fault = field === undefined ? undefined : findFault(field, depth + 1, bytes);
    if (fault) return { ...fault, path: `.${name}${fault.path}` };
  }
}
