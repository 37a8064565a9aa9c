/** A turn's private copy of an object, and the change that its block has made (K4). */

import type { Access } from "./access.js";
import type { Turn } from "./api.js";
import { type Encoded, type Encoding, encodeAlarm, isSame } from "./encoding.js";
import type { Row } from "./object.js";
import type { Node } from "./outline.js";
import type { Change } from "./wire.js";

export class Draft<T> implements Turn<T> {
  readonly key: string;
  state: T;
  readonly #access: Access;
  readonly #encoding: Encoding<T>;
  readonly #row: Row;
  /** How the untouched state encodes here. Another language may have written the row differently. */
  readonly #before: Encoded;
  readonly #unknown: Node | undefined;
  #alarm: Date | null;
  #alarmAssigned = false;
  #deleted = false;

  constructor(access: Access, encoding: Encoding<T>, row: Row) {
    const stored = row.state ?? encoding.initial();
    this.key = access.object.address.key;
    this.state = access.object.decode(encoding, stored);
    this.#access = access;
    this.#encoding = encoding;
    this.#row = row;
    this.#before = stored.stable ? stored : encoding.encode(this.state);
    this.#unknown = row.state && encoding.unknownFields(row.state, this.#before);
    if (this.#unknown) this.state = this.#unknown.source as T;
    this.#alarm = row.alarm === null ? null : new Date(row.alarm);
  }

  get alarm(): Date | null {
    return this.#alarm;
  }

  set alarm(time: Date | null) {
    this.#alarm = time;
    this.#alarmAssigned = true;
  }

  get signal(): AbortSignal {
    return this.#access.signal;
  }

  delete(): void {
    this.#deleted = true;
  }

  /** What to commit, which may be nothing, and the row after it. */
  finish(): { change: Change; next: Row; alarmAssigned: boolean } {
    const row = this.#row;
    const { version } = row;
    const change: Change = {};
    if (this.#deleted) {
      if (row.state) change.delete = true;
      return { change, next: { version, state: undefined, alarm: null }, alarmAssigned: false };
    }
    const alarm = encodeAlarm(this.#alarm);
    if (alarm !== row.alarm) change.alarm = alarm;
    const after = this.#encoding.encode(this.state);
    let { state } = row;
    if (!isSame(after, this.#before) || (!state && (alarm !== null || this.#encoding.storeInitial))) {
      state = this.#encoding.rowFor(this.key, this.state, after, this.#unknown);
      change[state.format] = state.text;
    }
    const next = { version, state, alarm };
    return { change, next, alarmAssigned: this.#alarmAssigned };
  }
}
