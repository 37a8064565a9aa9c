/**
 * Converts states, results, entries and alarms to and from the form in which they are cached and sent.
 *
 * It applies the kind's `migrate`, `parse` and `codec`, and checks each value before it is stored: a row that could not
 * be read back would fail every later turn of its key.
 */

import { inspect, types } from "node:util";
import { describe, markTooLarge, ValueTooLarge } from "../../core/errors.js";
import type { Codec, KindOptions } from "../definitions/api.js";
import { ObjectError } from "../errors.js";
import type { WireState } from "../wire.js";
import { escapesToMarks, fromBase64, marksToEscapes, tagBytes, toBase64 } from "./bytes.js";
import { Carry, type Field, markOrigins } from "./carry.js";
import { fieldPaths, hasSameContent } from "./content.js";
import { fromJson, fromJsonWithBytes, toJson, toJsonWithBytes } from "./json.js";
import { canonical, findUnknown, type Node, outline, walk } from "./outline.js";
import { checkReadBack } from "./stripped.js";

export const MAX_STATE_BYTES = 4 * 1024 * 1024;
export const MAX_VALUE_BYTES = 1024 * 1024;
export const MAX_REFUSAL_BYTES = 512 * 1024;
const YEAR_10000_MS = Date.UTC(10_000, 0);
const MAX_NAMED_FIELDS = 8;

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

const bytesOf = new WeakMap<Encoded, WeakRef<Uint8Array>>();

/** The state as it is stored: JSON text, or bytes. All callers get the same bytes. */
export function storedForm(state: Encoded): string | Uint8Array {
  if (state.format === "json") return state.text;
  const known = bytesOf.get(state)?.deref();
  if (known) return known;
  const bytes = fromBase64(state.text);
  bytesOf.set(state, new WeakRef(bytes));
  return bytes;
}

export function isSame(a: Encoded | undefined, b: Encoded | undefined): boolean {
  return a?.text === b?.text && a?.format === b?.format;
}

/** How a kind's states, or the entries of one log or map, are written and read. Both follow the same rules. */
export class ValueEncoding<T = unknown> {
  readonly #name: "state" | "entry";
  /** The first part of each path in an error. */
  readonly #root: string;
  readonly #codec: Codec<T> | undefined;
  readonly #parse: KindOptions<T>["parse"];
  readonly #migrate: KindOptions<T>["migrate"];

  /** For entries, `collection` is the name of their log or map. */
  constructor(options: Partial<KindOptions<T>>, collection?: string) {
    this.#name = collection === undefined ? "state" : "entry";
    this.#root = collection === undefined ? "state" : `${collection}[]`;
    this.#codec = options.codec;
    this.#parse = options.parse;
    this.#migrate = options.migrate;
  }

  /** Whether a stored value may have fields that its reader does not get. */
  get hidesFields(): boolean {
    return this.#parse !== undefined;
  }

  encode(state: T): Encoded {
    try {
      if (this.#name === "entry") return encoded("json", toJsonWithBytes("entry", state));
      if (!this.#codec) return encoded("json", toJson(this.#name, state), !this.#parse && !this.#migrate);
      const value = this.#codec.encode(state);
      if (!types.isUint8Array(value)) return encoded("json", toJson("encode(state)", value));
      return encoded("bytes", toBase64(value));
    } catch (cause) {
      throw invalid(this.#name, `it cannot be ${this.#name === "state" ? "encoded" : "stored"}`, cause);
    }
  }

  decode({ format, text, stable }: Encoded): T {
    if (stable) return JSON.parse(text);
    try {
      if (format === "bytes" && !this.#codec) throw new TypeError("the row has bytes, and the kind has no codec");

      const value = format === "json" ? this.#migrated(text) : fromBase64(text);
      if (this.#parse) return this.#parse(value);
      return this.#codec ? this.#codec.decode(value) : (value as T);
    } catch (cause) {
      throw invalid(this.#name, "it cannot be decoded", cause);
    }
  }

  /**
   * Finds the fields of `row` that `parse` has stripped. `known` is the parsed state, encoded again. If there are such
   * fields, it makes a new copy of the state, and returns that copy's outline with the fields noted.
   */
  unknownFields(row: Encoded, known: Encoded): Node | undefined {
    if (!this.#parse || isSame(row, known)) return undefined;
    const before = this.#outline(this.#fromJson(known.text), known);
    if (!before) return undefined;

    const stored = this.#migrated(row.text);
    findUnknown(before, this.#name === "entry" ? tagBytes(stored) : stored);
    if (walk(before).every(({ unknown }) => unknown.size === 0)) return undefined;
    markOrigins(before);
    return before;
  }

  /**
   * What to store for `state`, which encodes as `known`, with the unknown fields of `before` put back. It throws if the
   * result must not be stored.
   */
  rowFor(state: T, known: Encoded, before: Node | undefined): Encoded {
    this.#checkSize(known);
    this.#checkReadable(known);

    const after = before && this.#outline(state, known);
    if (!before || !after) return known;
    const carry = new Carry(before, after, (text) => this.#read(marksToEscapes(text)));
    const row = encoded("json", marksToEscapes(carry.encode()));
    this.#checkSize(row);
    if (carry.lost.length > 0) throw this.#loss(carry.lost);
    return row;
  }

  /** What `objects migrate` stores in place of `row`. Returns `row` itself if it stays as it is. */
  afterMigration(row: Encoded): Encoded {
    if (row.format === "bytes") return row;
    const next = this.#withDefaults(this.#afterMigrate(row));
    return isSame(next, row) ? row : next;
  }

  /** Applies `migrate` to a row. `parse` does not run, so no field is stripped. */
  #afterMigrate(row: Encoded): Encoded {
    if (!this.#migrate) return row;
    try {
      const next = this.#migrateOnce(row);
      if (next === row) return row;

      this.#checkSize(next);
      // Every later read runs `migrate` on the stored result again, so that must change nothing.
      if (this.#migrateOnce(next) !== next) throw new TypeError("migrate must leave its own result as it is");
      return next;
    } catch (cause) {
      throw invalid("state", "its migration cannot be stored", cause);
    }
  }

  /** The state of `row` as this code reads it, or `row` if that is the same. It throws if a field would be lost. */
  #withDefaults(row: Encoded): Encoded {
    const read = this.#rewritten(row);
    if (read.format === "bytes" || hasSameContent(read.text, row.text)) return row;

    const storedFields = fieldPaths(row.text);
    const readFields = fieldPaths(read.text);
    const lost = [...storedFields].find((path) => !readFields.has(path));
    if (lost !== undefined) {
      const why = "this code would not write it back; to drop it, use migrate";
      throw invalid("state", `state${lost.slice(0, 200)} would be lost: ${why}`);
    }

    const again = this.#rewritten(read);
    if (again.format === "json" && hasSameContent(again.text, read.text)) return read;
    // The encoding differs each time, as with a nonce, so every run would store it again.
    if (readFields.size === storedFields.size) return row;
    throw invalid("state", "it is encoded differently each time; add its new fields with migrate");
  }

  /** What a turn would store if it wrote the state of `row` back. */
  #rewritten(row: Encoded): Encoded {
    const state = this.decode(row);
    const known = this.encode(state);
    if (isSame(known, row)) return row;
    const unknown = this.unknownFields(row, known);
    return this.rowFor(unknown ? (unknown.source as T) : state, known, unknown);
  }

  /** A JSON value of the usual shape, if there is one. The outline uses it to tell records from maps. */
  protected example(): unknown {
    return undefined;
  }

  #checkSize({ size }: Encoded): void {
    const max = this.#name === "state" ? MAX_STATE_BYTES : MAX_VALUE_BYTES;
    if (size > max) throw invalid(this.#name, tooManyBytes(size, max)).withFacts({ tooLarge: true });
  }

  /** Throws if the value could not be read back, since no turn could repair such a row. */
  #checkReadable(known: Encoded): void {
    if (!this.#parse && !this.#migrate && !this.#codec) return;
    const read = this.decode(known);
    if (!this.#parse) return;

    // The next turn will encode what it has read, so that must work too. If it gives the same text, nothing was
    // stripped.
    if (isSame(this.encode(read), known)) return;
    try {
      checkReadBack(this.#root, this.#migrated(known.text), read);
    } catch (cause) {
      throw invalid(this.#name, "it cannot be stored", cause);
    }
  }

  #outline(state: unknown, known: Encoded): Node | undefined {
    return outline(state, JSON.parse(escapesToMarks(known.text)), this.example(), this.#root, this.#root);
  }

  #loss(lost: Field[]): ObjectError {
    const byPattern = new Map(lost.map((field) => [`${field.record.pattern}.${field.name}`, field]));
    const named = [...byPattern.values()].slice(0, MAX_NAMED_FIELDS);
    const paths = named.map(({ record, name }) => `${record.path}.${name.slice(0, 64)}`).join(", ");
    const advice = "change records in place, copy them by a spread, or remove the field with migrate";
    const why = `its record was replaced or cannot be recognised; ${advice}`;
    return invalid(this.#name, `it would lose a field that this code does not know (${paths}): ${why}`);
  }

  #migrateOnce(row: Encoded): Encoded {
    const text = toJson("migrate(state)", this.#migrated(row.text));
    const isEqual = text === row.text || canonical(JSON.parse(text)) === canonical(JSON.parse(row.text));
    return isEqual ? row : encoded("json", text);
  }

  #fromJson(text: string): unknown {
    return this.#name === "entry" ? fromJsonWithBytes(text) : fromJson(text);
  }

  #migrated(text: string): unknown {
    if (!this.#migrate) return this.#fromJson(text);
    const row = this.#migrate(this.#fromJson(text));
    if (row === undefined || row instanceof Promise) throw new TypeError("migrate must return the row, at once");
    return row;
  }

  /** Reads a row for a trial of `Carry`. It returns the state as canonical text, or nothing if the row is refused. */
  #read(text: string): string | undefined {
    try {
      return canonical(JSON.parse(this.encode(this.decode(encoded("json", text))).text));
    } catch {
      return undefined;
    }
  }
}

/** The encoding of one kind's states. It also has the encodings of the kind's logs and maps. */
export class Encoding<T> extends ValueEncoding<T> {
  readonly #initial: () => T;
  readonly #entries = new Map<string, ValueEncoding>();
  readonly #plainEntries = new ValueEncoding({}, "entries");
  #storesInitial: boolean;
  /** An initial state, with which each later one is compared. */
  #sample: Encoded | undefined;

  constructor(options: KindOptions<T>) {
    const { codec, parse, migrate, entries = {} } = options;
    super({ codec, parse, migrate });

    this.#storesInitial = options.storeInitial ?? false;
    this.#initial = options.initial;
    for (const [name, { parse, migrate }] of Object.entries(entries)) {
      this.#entries.set(name, new ValueEncoding({ parse, migrate }, name));
    }
  }

  /**
   * Whether a turn stores a new object that it has not changed. It must if `initial` varies, or the object would have
   * another state in each turn.
   */
  get storesInitial(): boolean {
    return this.#storesInitial;
  }

  /** Takes the sample ahead of the first object, because a clock gives the same time to two calls in a row. */
  sampleInitial(): void {
    try {
      this.#sample = this.encode(this.#initial());
    } catch {
      // `initial` may need something that is not there yet. If it still fails, the first new object gets that error.
    }
  }

  /**
   * The initial state. It is encoded, so that keys share nothing even if `initial` returns the same object each time.
   */
  initial(): Encoded {
    const state = this.encode(this.#initial());
    this.#sample ??= this.encode(this.#initial());
    this.#storesInitial ||= !isSame(state, this.#sample);
    return state;
  }

  override decode(state: Encoded = this.initial()): T {
    return super.decode(state);
  }

  /** The encoding of the log or map of that name. */
  entries(name: string): ValueEncoding {
    return this.#entries.get(name) ?? this.#plainEntries;
  }

  protected override example(): unknown {
    return JSON.parse((this.#sample ?? this.initial()).text);
  }
}

export function encodeResult(value: unknown): string {
  return encodeValue("result", value ?? null);
}

/** A value that a turn or a task gives to its readers. A "refusal" is the data of a `Rejected`. */
export type ValueName = "result" | "item" | "refusal" | "event";

export function encodeValue(name: ValueName, value: unknown): string {
  const max = name === "refusal" ? MAX_REFUSAL_BYTES : MAX_VALUE_BYTES;
  try {
    const text = toJsonWithBytes(name, value);
    const size = Buffer.byteLength(text);
    if (size > max) throw new ValueTooLarge(tooManyBytes(size, max));
    return text;
  } catch (cause) {
    throw invalid(name, "it cannot be stored", cause);
  }
}

export function decodeResult(text: string): unknown {
  try {
    return fromJsonWithBytes(text);
  } catch (cause) {
    throw invalid("result", "it cannot be decoded", cause);
  }
}

export function isStorableTime(ms: number): boolean {
  return ms >= 0 && ms < YEAR_10000_MS;
}

export function encodeAlarm(alarm: Date | null): number | null {
  if (alarm === null) return null;
  if (types.isDate(alarm) && isStorableTime(alarm.getTime())) return alarm.getTime();
  throw invalid("alarm", `${inspect(alarm)} is not accepted; expected null, or a Date in the years 1970 to 9999`);
}

export function encoded(format: Encoded["format"], text: string, stable = false): Encoded {
  return { format, text, size: Buffer.byteLength(text, format === "json" ? "utf8" : "base64"), stable };
}

function tooManyBytes(size: number, max: number): string {
  return markTooLarge(`it has ${size} bytes; expected at most ${max}`);
}

function invalid(field: string, why: string, cause?: unknown): ObjectError {
  const message = `${field}: ${why}`;
  if (cause === undefined) return new ObjectError("INVALID_STATE", message).withFacts({ field });
  return new ObjectError("INVALID_STATE", `${message}: ${describe(cause)}`, { cause }).withFacts({ field });
}
