/**
 * Decides what the commits of one instance write to its document's log (N7). Nothing here does I/O.
 *
 * The unsaved updates form one batch. While they are too many bytes for a save, commits of their own write parts
 * "ahead". The save writes the last part, so the batch counts together with whatever else that save writes.
 *
 * A snapshot reserves its numbers at once, so later updates come after it. Its parts are then filled in by "chores":
 * commits between the saves, for which no output waits. Chores also delete the entries that do not count.
 */

import type { Log } from "../definitions/turn.js";
import { frame, MAX_UPDATE_BYTES, makePart, PART_BYTES, SAVE_OVERHEAD, weightOf } from "./format.js";
import type { Replay, Span } from "./replay.js";

export const PARTS_AHEAD = 4;
/** Edits may wait for one chore, so that is smaller. */
export const PARTS_OF_CHORE = 2;
export const DELETES_OF_CHORE = 2000;
/** A snapshot is tried whenever the log's weight has grown by a quarter, and by at least this much. */
export const MIN_GROWTH = 16 * 1024;
/** It is stored if the log weighs this many times as much. */
const WORTHWHILE = 1.5;

/** Gives the model's snapshot, or nothing if that has failed. */
export type Snapshotter = () => Uint8Array | undefined;

interface Snapshot {
  readonly bytes: Buffer;
  /** The first of its reserved numbers. */
  readonly from: number;
  readonly parts: number;
  written: number;
}

export class Writer {
  readonly #snapshotter: Snapshotter;
  /** The bytes of the batch that have not been written yet. */
  #unsaved: Buffer[] = [];
  #unsavedBytes = 0;
  /** How many parts of that batch were written ahead. */
  #partsAhead = 0;
  /** Why the next save must fail. */
  #refusal: Error | undefined;
  /** The weight of the updates that a load would apply, with the unsaved ones. */
  #weight: number;
  /** That weight when a snapshot was last tried. */
  #weightAtTry: number;
  #hasUntriedUpdates = false;
  #isTryWanted = false;
  #snapshot: Snapshot | undefined;
  /** The number from which the next snapshot replaces entries. */
  #base: number;
  readonly #garbage: Span[];

  /** @param last The number of the log's last append. */
  constructor(replay: Replay, last: number, snapshotter: Snapshotter) {
    this.#snapshotter = snapshotter;
    this.#weight = replay.weight;
    this.#weightAtTry = replay.snapshotWeight;
    this.#base = replay.base?.number ?? last + 1;
    this.#garbage = replay.garbage;
  }

  /** The model has an update that cannot be stored, so its next save fails. It must not show that update to anybody. */
  refuse(error: Error): void {
    this.#refusal ??= error;
  }

  get refusal(): Error | undefined {
    return this.#refusal;
  }

  add(update: Uint8Array): void {
    const framed = frame(update);
    this.#unsaved.push(framed);
    this.#unsavedBytes += framed.length;
    this.#weight += weightOf(update);
    this.#hasUntriedUpdates = true;
  }

  get mustWriteAhead(): boolean {
    return this.#unsavedBytes > PART_BYTES && !this.#refusal;
  }

  writeAhead(log: Log<unknown>): void {
    for (let count = 0; count < PARTS_AHEAD && this.mustWriteAhead; count++) {
      log.append(makePart(this.#takeUnsaved(PART_BYTES), this.#partsAhead, true, false));
      this.#partsAhead++;
    }
  }

  /** Writes the rest of the batch in a save. `maySnapshot` is `false` while the instance ends. */
  save(log: Log<unknown>, maySnapshot: boolean): void {
    if (this.#refusal) throw this.#refusal;
    if (this.#unsavedBytes === 0) return;

    log.append(makePart(this.#takeUnsaved(this.#unsavedBytes), this.#partsAhead, false, false));
    this.#partsAhead = 0;
    this.#weight += SAVE_OVERHEAD;

    const hasGrown = this.#weight - this.#weightAtTry >= Math.max(MIN_GROWTH, this.#weightAtTry / 4);
    if (maySnapshot && (hasGrown || this.#isTryWanted)) this.#trySnapshot(log);
  }

  /** Call this when the edits have ended. A small update may have emptied a large document. */
  wantSnapshot(): void {
    this.#isTryWanted = this.#hasUntriedUpdates && this.#weight >= MIN_GROWTH;
  }

  /** Whether a snapshot is wanted, but shows updates that must be saved first. Their save then tries it. */
  get awaitsSave(): boolean {
    return this.#isTryWanted && this.#unsavedBytes > 0;
  }

  get hasChore(): boolean {
    return this.#garbage.length > 0 || this.#snapshot !== undefined || this.#canTryAsChore;
  }

  /** Old garbage goes first, so that entries are always deleted from the log's start. */
  doChore(log: Log<unknown>): void {
    if (this.#canTryAsChore) this.#trySnapshot(log);
    if (this.#garbage.length === 0 && this.#snapshot) this.#fillIn(log, this.#snapshot);
    this.#deleteGarbage(log);
  }

  /** A snapshot shows the unsaved updates too, so it must wait until there are none. */
  get #canTryAsChore(): boolean {
    return this.#isTryWanted && this.#unsavedBytes === 0 && !this.#refusal;
  }

  #trySnapshot(log: Log<unknown>): void {
    this.#isTryWanted = false;
    if (this.#snapshot) return;
    this.#hasUntriedUpdates = false;
    this.#weightAtTry = this.#weight;

    const snapshot = this.#snapshotter();
    if (!snapshot || this.#weight < WORTHWHILE * weightOf(snapshot)) return;
    this.#weight = weightOf(snapshot);
    this.#weightAtTry = this.#weight;

    const bytes = frame(snapshot);
    const parts = Math.ceil(bytes.length / PART_BYTES);
    this.#snapshot = { bytes, from: log.last + 1, parts, written: 0 };
    for (let count = 0; count < parts; count++) log.delete(log.append(null));
  }

  #fillIn(log: Log<unknown>, snapshot: Snapshot): void {
    const { bytes, from, parts, written } = snapshot;
    snapshot.written = Math.min(written + PARTS_OF_CHORE, parts);
    for (let place = written; place < snapshot.written; place++) {
      const share = bytes.subarray(place * PART_BYTES, (place + 1) * PART_BYTES);
      log.put(from + place, makePart(share, place, place + 1 < parts, true));
    }
    if (snapshot.written < parts) return;

    this.#garbage.push({ from: this.#base, to: from - 1 });
    this.#base = from;
    this.#snapshot = undefined;
  }

  #deleteGarbage(log: Log<unknown>): void {
    for (let count = 0; count < DELETES_OF_CHORE; count++) {
      const [span] = this.#garbage;
      if (!span) return;

      log.delete(span.from);
      span.from++;
      if (span.from > span.to) this.#garbage.shift();
    }
  }

  /** Takes so many bytes from the start of the unsaved ones. */
  #takeUnsaved(count: number): Buffer {
    let whole = 0;
    let left = count;
    for (const chunk of this.#unsaved) {
      if (chunk.length > left) break;
      left -= chunk.length;
      whole++;
    }

    const taken = this.#unsaved.splice(0, whole);
    const [cut] = this.#unsaved;
    if (cut && left > 0) {
      taken.push(cut.subarray(0, left));
      this.#unsaved[0] = cut.subarray(left);
    }

    this.#unsavedBytes -= count;
    return Buffer.concat(taken);
  }
}

/** Returns `value` if it can be stored as an update or a snapshot. */
export function checkUpdate(field: "update" | "snapshot", value: unknown): Uint8Array {
  if (!(value instanceof Uint8Array)) throw new TypeError(`${field}: expected a Uint8Array`);
  if (value.length <= MAX_UPDATE_BYTES) return value;
  throw new RangeError(`${field}: it has ${value.length} bytes, and may have ${MAX_UPDATE_BYTES}`);
}
