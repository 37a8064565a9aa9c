/** Checks the arguments of calls for objects. docs/reference/limits.md has the limits. */

import { inspect, types } from "node:util";
import { LeaseholdError } from "../core/errors.js";
import type { CallOptions, KindOptions, OpenOptions } from "./definitions/api.js";
import type { MethodSettings, TaskSettings } from "./definitions/definition.js";
import type { TimerOptions } from "./definitions/turn.js";
import { asNotRun, invalidField } from "./errors.js";
import { isStorableTime } from "./values/encoding.js";
import { isSchema } from "./values/schema.js";

export const MAX_BYTES = { key: 1024, after: 1024, before: 1024, idempotencyKey: 256, name: 256 };
export const MAX_TIMEOUT_MS = 3_600_000;
export const NAME = /^[\w.-]{1,128}$/;
export const ONLY_STRICT =
  "true, or no such option: a write that would lose data always fails; to drop a stored field, use migrate";
const A_NAME = '1 to 128 letters, digits, ".", "_" or "-"';
export const MAX_ALARMS = 4096;
export const MAX_TRIES = 1_000_000;
export const MAX_TASK_TIMEOUT_MS = 7 * 24 * 3_600_000;
export const MAX_TASK_LIMIT = 10_000;
const MIN_KEEP_OUTPUT_MS = 1000;
export const MAX_KEEP_OUTPUT_MS = 365 * 24 * 3_600_000;
const TASK_OPTIONS = ["args", "tries", "timeoutMs", "limit", "then", "onFailure", "output", "keepOutputMs"];

export function checkKey(field: keyof typeof MAX_BYTES, key: unknown): string {
  const fault = keyFault(key, MAX_BYTES[field]);
  if (!fault) return key as string;
  const expected = `a string of 1 to ${MAX_BYTES[field]} bytes in UTF-8, without NUL`;
  throw invalidField(field, `${fault}; expected ${expected}`);
}

export function checkName(field: "log" | "map" | "method", name: unknown): string {
  if (typeof name === "string" && NAME.test(name)) return name;
  throw invalidField(field, `${inspect(name)} is not accepted; expected ${A_NAME}`);
}

function keyFault(key: unknown, maxBytes: number): string | undefined {
  if (typeof key !== "string") return key === undefined || key === null ? "it is missing" : "it is not a string";
  const size = Buffer.byteLength(key);
  if (size === 0 || size > maxBytes) return `it has ${size} bytes`;
  if (key.includes("\0")) return "it has a NUL";
  return key.isWellFormed() ? undefined : "it has a lone surrogate";
}

/**
 * Returns the checked idempotency key. Unknown options are refused: if a misspelt `idempotencyKey` were ignored, a
 * retried call would be applied twice.
 */
export function idempotencyKeyIn(options: OpenOptions | undefined): string | undefined {
  if (options === undefined) return undefined;
  checkOptionNames(options, ["idempotencyKey"]);
  const key = options.idempotencyKey ?? undefined;
  if (key !== undefined) checkKey("idempotencyKey", key);
  return key;
}

export function checkOptionNames(options: unknown, names: readonly string[]): void {
  if (typeof options === "object" && options && Object.keys(options).every((name) => names.includes(name))) return;
  throw new TypeError(`options: ${inspect(options)} is not accepted; expected { ${names.join(", ")} }`);
}

export function checkSignal(options: { signal?: AbortSignal }): void {
  const { signal } = options;
  if (options instanceof AbortSignal || !(signal === undefined || signal instanceof AbortSignal)) {
    throw new TypeError("options: expected { signal }, with an AbortSignal");
  }
}

/** Checks the options of a call, and returns a copy of them. */
export function callOptionsIn(options: CallOptions): CallOptions {
  checkOptionNames(options, ["idempotencyKey", "timeoutMs"]);
  const { idempotencyKey, timeoutMs = 1 } = options;
  try {
    if (idempotencyKey !== undefined && idempotencyKey !== null) checkKey("idempotencyKey", idempotencyKey);
  } catch (error) {
    throw asNotRun(error);
  }

  if (Number.isInteger(timeoutMs) && timeoutMs >= 1 && timeoutMs <= MAX_TIMEOUT_MS) return { ...options };
  const expected = `a whole number from 1 to ${MAX_TIMEOUT_MS}`;
  throw new RangeError(`timeoutMs: ${inspect(timeoutMs)} is not accepted; expected ${expected}`);
}

/** When a timer is due, in Unix milliseconds. */
export function timerTime(when: TimerOptions, now: number): number {
  checkOptionNames(when, ["at", "afterMs", "name"]);
  const { at, afterMs, name } = when;
  if (name !== undefined) checkKey("name", name);

  if (afterMs === undefined && types.isDate(at) && isStorableTime(at.getTime())) return at.getTime();

  const time = typeof afterMs === "number" ? Math.ceil(now + afterMs) : Number.NaN;
  if (at === undefined && isStorableTime(time)) return time;
  const expected = "either at, a Date, or afterMs, a number, for a time in the years 1970 to 9999";
  throw invalidField("when", `${inspect(when)} is not accepted; expected ${expected}`);
}

/** Like `timerTime`, for a task. It returns nothing if `when` has no time, because a task needs none. */
export function taskTime(when: TimerOptions, now: number): number | undefined {
  checkOptionNames(when, ["at", "afterMs", "name"]);
  if (when.at !== undefined || when.afterMs !== undefined) return timerTime(when, now);
  if (when.name !== undefined) checkKey("name", when.name);
  return undefined;
}

export function checkMethod(name: string, settings: MethodSettings, body: unknown): void {
  const { args = [], result, refusal, mustExist = false, creates = false, ...others } = settings ?? {};
  checkSignature("method", name, args, body);
  const expected = "{ args, result, refusal, mustExist, creates }";
  if (!settings || Object.keys(others).length > 0) refuse("schemas", settings, expected);
  if (result !== undefined && !isSchema(result)) refuse("result", result, "a Standard Schema");
  if (refusal !== undefined && !isSchema(refusal)) refuse("refusal", refusal, "a Standard Schema");
  if (typeof mustExist !== "boolean") refuse("mustExist", mustExist, "true or false");
  if (typeof creates !== "boolean") refuse("creates", creates, "true or false");
  if (mustExist && creates) refuse("creates", creates, "false, because mustExist is set");
}

/** Checks a task's definition, except for `then` and `onFailure`. `TaskFunction` checks those against the kind. */
export function checkTask(name: string, settings: TaskSettings, body: unknown): void {
  const { args = [], tries = 1, timeoutMs = 1, limit = 1, output, keepOutputMs } = settings ?? {};
  const expected = `{ ${TASK_OPTIONS.join(", ")} }`;
  checkSignature("task", name, args, body);

  if (typeof settings !== "object" || !settings) refuse("options", settings, expected);
  for (const option of Object.keys(settings)) if (!TASK_OPTIONS.includes(option)) refuse("options", option, expected);

  checkUpTo("tries", tries, MAX_TRIES);
  checkUpTo("timeoutMs", timeoutMs, MAX_TASK_TIMEOUT_MS);
  checkUpTo("limit", limit, MAX_TASK_LIMIT);

  if (output !== undefined && output !== true && !isSchema(output))
    refuse("output", output, "a Standard Schema, or true");

  if (keepOutputMs === undefined) return;
  if (!output) refuse("keepOutputMs", keepOutputMs, "it only with the option output");
  checkUpTo("keepOutputMs", keepOutputMs, MAX_KEEP_OUTPUT_MS, MIN_KEEP_OUTPUT_MS);
}

function checkSignature(what: "method" | "task", name: unknown, args: unknown, body: unknown): void {
  if (typeof name !== "string" || !NAME.test(name)) refuse(what, name, A_NAME);
  if (typeof body !== "function" || types.isGeneratorFunction(body)) refuse("body", body, "a plain or async function");
  if (!Array.isArray(args) || !args.every(isSchema)) refuse("args", args, "an array of Standard Schemas");
}

export function checkKind<T>(kind: string, options: KindOptions<T>): void {
  const {
    initial,
    codec,
    onAlarm,
    maxAlarms = 1,
    parse,
    migrate,
    strict,
    strictValues,
    entries = {},
    inserts: _checkedByTheDefinition,
    storeInitial,
    ...others
  } = options ?? {};

  if (typeof kind !== "string" || !NAME.test(kind)) refuse("kind", kind, A_NAME);
  for (const name of Object.keys(others)) {
    refuse(
      "options",
      name,
      "initial, codec, parse, migrate, strict, strictValues, entries, inserts, storeInitial, onAlarm or maxAlarms",
    );
  }

  if (typeof initial !== "function") refuse("initial", initial, "a function, such as () => ({})");
  for (const [name, value] of Object.entries({ onAlarm, parse, migrate })) {
    if (value !== undefined && typeof value !== "function") refuse(name, value, "a function");
  }
  checkStrict({ strict, strictValues });
  if (storeInitial !== undefined && typeof storeInitial !== "boolean")
    refuse("storeInitial", storeInitial, "true or false");
  checkEntryOptions(entries);

  if (parse && codec) refuse("parse", parse, "either parse or codec");
  if (codec !== undefined && (typeof codec?.encode !== "function" || typeof codec.decode !== "function")) {
    refuse("codec", codec, "an object with encode and decode");
  }

  checkUpTo("maxAlarms", maxAlarms, MAX_ALARMS);
}

/** Throws unless each of these options is `true` or left out, which is the only behaviour. */
export function checkStrict(options: Record<string, unknown>): void {
  for (const [name, value] of Object.entries(options)) {
    if (value !== undefined && value !== true) refuse(name, value, ONLY_STRICT);
  }
}

export function checkUpTo(name: string, value: number, max: number, min = 1): void {
  if (!Number.isInteger(value) || value < min || value > max)
    refuse(name, value, `a whole number from ${min} to ${max}`);
}

function checkEntryOptions(entries: unknown): void {
  if (typeof entries !== "object" || !entries || Symbol.iterator in entries) {
    refuse("entries", entries, "an object with the names of logs and maps as its keys");
  }

  const isHook = ([name, hook]: [string, unknown]): boolean =>
    (name === "parse" || name === "migrate") && (hook === undefined || typeof hook === "function");
  for (const [name, options] of Object.entries(entries)) {
    if (!NAME.test(name)) refuse("entries", name, A_NAME);
    const isValid =
      typeof options === "object" && options && !isSchema(options) && Object.entries(options).every(isHook);
    if (!isValid) refuse(`entries.${name}`, options, "{ parse, migrate }, each a function");
  }
}

export function refuse(name: string, value: unknown, expected: string): never {
  throw new LeaseholdError("INVALID_OPTION", `${name}: ${inspect(value)} is not accepted; expected ${expected}`);
}
