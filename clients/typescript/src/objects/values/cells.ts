/**
 * Encodes "cells": the values of a row of the service's own table, as JSON text for the holder.
 *
 * Equal values give equal text, because the holder compares texts to find the rows that have not changed.
 */

import { types } from "node:util";
import { toBase64 } from "./bytes.js";
import { toJson } from "./json.js";
import { canonical } from "./outline.js";

/** Deeper than any array of SQL. It also ends a circular array. */
const MAX_DEPTH = 32;
/** `JSON.stringify` writes a surrogate as an escape only if it is alone. The first choice skips escaped backslashes. */
const LONE_SURROGATE = /\\\\|(\\ud[89a-f])/g;

/** Throws a `TypeError` if `value` is no cell. It names the bad value by a path that begins with `name`. */
export function encodeCell(name: string, value: unknown, depth = 0): string {
  if (value === null || typeof value === "boolean" || typeof value === "bigint") return String(value);
  if (Number.isFinite(value)) return String(value);
  if (typeof value === "number" || value === undefined) throw new TypeError(`${name} is ${value}`);
  if (typeof value === "string") return wellFormed(name, JSON.stringify(value));
  if (types.isUint8Array(value)) return `{"bytes":"${toBase64(value)}"}`;

  if (types.isDate(value)) {
    if (Number.isNaN(value.getTime())) throw new TypeError(`${name} is an invalid Date`);
    return `"${value.toISOString()}"`;
  }

  if (Array.isArray(value)) {
    if (depth === MAX_DEPTH) throw new TypeError(`${name} is circular or deeper than ${MAX_DEPTH} levels`);
    const cells = Array.from(value, (item, at) => encodeCell(`${name}[${at}]`, item, depth + 1));
    return `[${cells.join(",")}]`;
  }

  // `toJson` refuses all that is left, except for a plain object. Parsing its text drops the `undefined` properties.
  const record = JSON.parse(toJson(name, value));
  return `{"json":${wellFormed(name, canonical(record))}}`;
}

/** Returns `json`, unless one of its strings has a lone surrogate, which no database can store. */
function wellFormed(name: string, json: string): string {
  if (!json.includes("\\ud")) return json;
  for (const [, surrogate] of json.matchAll(LONE_SURROGATE)) {
    if (surrogate) throw new TypeError(`${name} has a lone surrogate`);
  }
  return json;
}
