/**
 * Applies stored updates to a document. Yjs takes several times as long to end a transaction as to apply a keystroke, so
 * small updates wait here until they can share one.
 */

import * as Y from "yjs";

/** A load lets other work run only between two transactions, so each must be short. */
const TRANSACTION_BYTES = 4096;

export class Loader {
  readonly #doc: Y.Doc;
  #waiting: Uint8Array[] = [];
  #waitingBytes = 0;

  constructor(doc: Y.Doc) {
    this.#doc = doc;
  }

  add(update: Uint8Array): void {
    this.#waiting.push(update);
    this.#waitingBytes += update.length;
    if (this.#waitingBytes >= TRANSACTION_BYTES) this.flush();
  }

  /** Applies the updates that wait. Call it after the last `add`. */
  flush(): void {
    const updates = this.#waiting;
    this.#waiting = [];
    this.#waitingBytes = 0;

    this.#doc.transact(() => {
      for (const update of updates) Y.applyUpdate(this.#doc, update);
    });
  }
}
