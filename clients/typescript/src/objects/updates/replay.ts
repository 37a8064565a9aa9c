/** Joins the entries of a document's log into its updates. Nothing here does I/O. */

import { checkPart, decodeData, SAVE_OVERHEAD, unframe, weightOf } from "./format.js";

/** The numbers of some entries, with both ends included. */
export interface Span {
  from: number;
  to: number;
}

/** A batch whose last part has not come yet. */
interface Unfinished extends Span {
  readonly firstData: string;
  readonly parts: Buffer[];
}

export class Replay {
  /** The newest whole snapshot, if there is one, and the whole updates after it. */
  updates: Uint8Array[] = [];
  /** The sum of their weights, and of the overheads of their saves. */
  weight = 0;
  /** The weight of that snapshot, or 0. */
  snapshotWeight = 0;
  /** The first entry that counts: that of the snapshot, or else the log's first. Entries are deleted from the start. */
  base: { readonly number: number; readonly data: string } | undefined;
  /** The number of the last entry that was added, or 0. */
  last = 0;
  #first: number | undefined;
  #unfinished: Unfinished | undefined;
  #garbage: Span[] = [];

  /** Takes the next entries, in the order of their numbers. */
  add(entries: readonly (readonly [number, unknown])[]): void {
    for (const [number, entry] of entries) this.#add(number, entry);
  }

  /** The entries that a snapshot has replaced, and the parts of batches that are not whole. */
  get garbage(): Span[] {
    const unfinished = this.#unfinished;
    return unfinished ? [...this.#garbage, { from: unfinished.from, to: unfinished.to }] : this.#garbage;
  }

  #add(number: number, entry: unknown): void {
    const { data, part = 0, more, snapshot } = checkPart(entry, number);
    const bytes = decodeData(data, number);
    this.#first ??= number;
    this.base ??= { number, data };
    this.last = number;

    let batch = this.#unfinished;
    this.#unfinished = undefined;
    if (!batch || part !== batch.parts.length || number !== batch.to + 1) {
      if (batch) this.#garbage.push({ from: batch.from, to: batch.to });
      batch = { from: number, to: number, firstData: data, parts: [] };
    }

    // The start of this part's batch has been deleted.
    if (part !== batch.parts.length) {
      this.#garbage.push({ from: number, to: number });
      return;
    }

    batch.parts.push(bytes);
    batch.to = number;
    if (more) this.#unfinished = batch;
    else this.#take(batch, snapshot === true, this.#first);
  }

  #take({ from, firstData, parts }: Unfinished, isSnapshot: boolean, first: number): void {
    if (isSnapshot) {
      this.updates = [];
      this.weight = 0;
      this.base = { number: from, data: firstData };
      this.#garbage = first < from ? [{ from: first, to: from - 1 }] : [];
    }

    for (const update of unframe(Buffer.concat(parts), from)) {
      this.updates.push(update);
      this.weight += weightOf(update);
    }
    if (isSnapshot) this.snapshotWeight = this.weight;
    else this.weight += SAVE_OVERHEAD;
  }
}
