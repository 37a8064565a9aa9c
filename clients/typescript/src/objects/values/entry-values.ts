/** The values that one turn reads from a log or a map, and writes to it. What it puts back keeps its unknown fields. */

import type { Position } from "../wire.js";
import { isOtherRecord, markOrigin } from "./carry.js";
import { encoded, type ValueEncoding } from "./encoding.js";
import { ORIGIN } from "./json.js";
import { type Node, outline } from "./outline.js";

export class EntryValues {
  readonly #encoding: ValueEncoding;
  readonly #key: string;
  /** The entries that were read, by the value that the turn got, with their outlines if they have unknown fields. */
  #byValue: WeakMap<object, Node | undefined> | undefined;
  #byPosition: Map<Position, Node | undefined> | undefined;

  /** `key` is the object's. */
  constructor(encoding: ValueEncoding, key: string) {
    this.#encoding = encoding;
    this.#key = key;
  }

  decode(position: Position, text: string): unknown {
    const encoding = this.#encoding;
    const row = encoded("json", text);
    const value = encoding.decode(row);
    if (!encoding.hidesFields || typeof value !== "object" || !value) return value;
    const before = encoding.unknownFields(row, encoding.encode(value));
    // A spread must lead back to the entry even if only its inner records have unknown fields.
    if (before) markOrigin(before);
    const given = before?.source ?? value;
    this.#byValue = (this.#byValue ?? new WeakMap()).set(given, before);
    this.#byPosition = (this.#byPosition ?? new Map()).set(position, before);
    return given;
  }

  /** An append has no position yet. */
  encode(value: unknown, position?: Position): string {
    const known = this.#encoding.encode(value);
    const origin = this.#originOf(value, position);
    const { text } = this.#encoding.rowFor(this.#key, value, known, origin);
    if (position === undefined) return text;
    // A new record with another id removes the old one from its place, as a delete does.
    const after = origin && outline(value, JSON.parse(known.text), undefined);
    this.#byPosition?.set(position, after && isOtherRecord(origin, after) ? undefined : origin);
    return text;
  }

  /** The entry is deleted, so a new one in its place inherits nothing. */
  forget(position: Position): void {
    this.#byPosition?.delete(position);
  }

  /** The entry of which `value` is the same object or a spread, or else the one whose place it takes. */
  #originOf(value: unknown, position: Position | undefined): Node | undefined {
    const source = (value as { [ORIGIN]?: () => Node } | null)?.[ORIGIN]?.().source ?? (value as object);
    if (this.#byValue?.has(source)) return this.#byValue.get(source);
    return position === undefined ? undefined : this.#byPosition?.get(position);
  }
}
