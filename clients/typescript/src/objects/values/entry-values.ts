/**
 * Decodes and encodes the entries of one log or map during one turn.
 *
 * It remembers what the turn has read, so that an entry that is put back keeps the fields that `parse` has stripped.
 */

import type { Position } from "../wire.js";
import { isOtherRecord, markOrigin } from "./carry.js";
import { encoded, type ValueEncoding } from "./encoding.js";
import { ORIGIN } from "./json.js";
import { type Node, outline } from "./outline.js";

export class EntryValues {
  readonly #encoding: ValueEncoding;
  /** The outline of each entry that was read and has unknown fields, by the value that the turn got for it. */
  #byValue: WeakMap<object, Node | undefined> | undefined;
  /** The same outlines, by the positions of their entries. */
  #byPosition: Map<Position, Node | undefined> | undefined;

  constructor(encoding: ValueEncoding) {
    this.#encoding = encoding;
  }

  decode(position: Position, text: string): unknown {
    const encoding = this.#encoding;
    const row = encoded("json", text);
    const value = encoding.decode(row);
    if (!encoding.hidesFields || typeof value !== "object" || !value) return value;

    const before = encoding.unknownFields(row, encoding.encode(value));
    // Mark the entry itself too, so that a spread of it leads back here even if only inner records have unknown fields.
    if (before) markOrigin(before);

    const given = before?.source ?? value;
    this.#byValue ??= new WeakMap();
    this.#byValue.set(given, before);
    this.#byPosition ??= new Map();
    this.#byPosition.set(position, before);
    return given;
  }

  /** Encodes an entry for `position`. An append has no position yet. */
  encode(value: unknown, position?: Position): string {
    const known = this.#encoding.encode(value);
    const origin = this.#originOf(value, position);
    const { text } = this.#encoding.rowFor(value, known, origin);
    if (position === undefined) return text;

    // If a record with another id now has this position, later writes there must not inherit the old record's fields.
    const after = origin && outline(value, JSON.parse(known.text), undefined);
    this.#byPosition?.set(position, after && isOtherRecord(origin, after) ? undefined : origin);
    return text;
  }

  /** Notes that the entry is deleted, so that a new one in its place inherits nothing. */
  forget(position: Position): void {
    this.#byPosition?.delete(position);
  }

  /**
   * Finds the entry that `value` came from. If the turn has read `value`, or `value` is a spread copy of what it read,
   * it is that entry. Otherwise it is the entry that was read at `position`.
   */
  #originOf(value: unknown, position: Position | undefined): Node | undefined {
    const source = (value as { [ORIGIN]?: () => Node } | null)?.[ORIGIN]?.().source ?? (value as object);
    if (this.#byValue?.has(source)) return this.#byValue.get(source);
    return position === undefined ? undefined : this.#byPosition?.get(position);
  }
}
