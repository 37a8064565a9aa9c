/** Converts states, results and alarms to and from the form in which they are cached and sent. */

import { inspect, types } from "node:util";
import { describe } from "../errors.js";
import type { Codec, KindOptions } from "./api.js";
import { ObjectError } from "./errors.js";
import { fromJson, toJson } from "./json.js";
import type { WireState } from "./wire.js";

const MAX_STATE_BYTES = 4 * 1024 * 1024;
const MAX_RESULT_BYTES = 1024 * 1024;
const YEAR_10000_MS = Date.UTC(10_000, 0);

export interface Encoded {
  readonly format: keyof WireState;
  readonly text: string;
  readonly size: number;
  /** Whether decoding and encoding it is known to give the same text. */
  readonly stable: boolean;
}

export function stateIn({ json, bytes }: WireState): Encoded | undefined {
  if (typeof json === "string") return encoded("json", json);
  return typeof bytes === "string" ? encoded("bytes", bytes) : undefined;
}

export function isSame(a: Encoded | undefined, b: Encoded | undefined): boolean {
  return a?.text === b?.text && a?.format === b?.format;
}

/** The states of one kind. */
export class Encoding<T> {
  readonly #initial: () => T;
  readonly #codec: Codec<T> | undefined;

  constructor({ initial, codec }: KindOptions<T>) {
    this.#initial = initial;
    this.#codec = codec;
  }

  /** It is encoded, so that keys share nothing even if `initial` returns the same object each time. */
  initial(): Encoded {
    return this.encode(this.#initial());
  }

  encode(state: T): Encoded {
    try {
      if (!this.#codec) return encoded("json", toJson("state", state), true);
      const value = this.#codec.encode(state);
      if (!types.isUint8Array(value)) return encoded("json", toJson("encode(state)", value));
      return encoded("bytes", Buffer.from(value.buffer, value.byteOffset, value.length).toString("base64"));
    } catch (cause) {
      throw invalid("state: it cannot be encoded", cause);
    }
  }

  decode({ format, text, stable }: Encoded = this.initial()): T {
    if (stable) return JSON.parse(text);
    try {
      if (format === "bytes" && !this.#codec) throw new TypeError("the row has bytes, and the kind has no codec");
      // A small `Buffer` shares its memory with others.
      const value = format === "json" ? fromJson(text) : new Uint8Array(Buffer.from(text, "base64"));
      return this.#codec ? this.#codec.decode(value) : (value as T);
    } catch (cause) {
      throw invalid("state: it cannot be decoded", cause);
    }
  }
}

export function checkStateSize({ size }: Encoded): void {
  if (size > MAX_STATE_BYTES) throw invalid(`state: it has ${size} bytes; expected at most ${MAX_STATE_BYTES}`);
}

export function encodeResult(value: unknown): string {
  try {
    const text = toJson("result", value ?? null);
    const size = Buffer.byteLength(text);
    if (size > MAX_RESULT_BYTES) throw new RangeError(`it has ${size} bytes; expected at most ${MAX_RESULT_BYTES}`);
    return text;
  } catch (cause) {
    throw invalid("result: it cannot be stored", cause);
  }
}

export function decodeResult(text: string): unknown {
  try {
    return fromJson(text);
  } catch (cause) {
    throw invalid("result: it cannot be decoded", cause);
  }
}

export function encodeAlarm(alarm: Date | null): number | null {
  if (alarm === null) return null;
  if (types.isDate(alarm) && alarm.getTime() >= 0 && alarm.getTime() < YEAR_10000_MS) return alarm.getTime();
  throw invalid(`alarm: ${inspect(alarm)} is not accepted; expected null, or a Date in the years 1970 to 9999`);
}

function encoded(format: Encoded["format"], text: string, stable = false): Encoded {
  return { format, text, size: Buffer.byteLength(text, format === "json" ? "utf8" : "base64"), stable };
}

function invalid(message: string, cause?: unknown): ObjectError {
  if (cause === undefined) return new ObjectError("INVALID_STATE", message);
  return new ObjectError("INVALID_STATE", `${message}: ${describe(cause)}`, { cause });
}
