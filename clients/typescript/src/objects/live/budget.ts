/**
 * Bounds the input that one save covers, so that edits which fit alone do not fail together (N6).
 *
 * A message takes its "share" of the instance's budget before its handler runs, first come, first served. If the model
 * has unsaved changes when the handler ends, the share stays taken until the next save begins.
 */

import type { Gate } from "./gate.js";

const BUDGET_BYTES = 256 * 1024;
/** This bounds the number of small messages in one save. */
const MIN_SHARE_BYTES = 256;
/** Input also waits while the gate holds this much output. */
const MAX_HELD_BYTES = 8 * 1024 * 1024;

export interface Taker {
  /** The share that it has waited for is now taken. */
  onGranted(): void;
}

/** What a message of `size` bytes counts towards a bound. */
export function weightOf(size: number): number {
  return Math.max(size, MIN_SHARE_BYTES);
}

export function shareOf(size: number): number {
  return Math.min(weightOf(size), BUDGET_BYTES);
}

export class Budget {
  readonly #gate: Gate;
  readonly #askForSave: () => void;
  readonly #waiting: { taker: Taker; share: number }[] = [];
  #free = BUDGET_BYTES;
  /** The shares that the next save frees. */
  #unsaved = 0;
  #isGranting = false;

  constructor(gate: Gate, askForSave: () => void) {
    this.#gate = gate;
    this.#askForSave = askForSave;
  }

  /** Takes a share. If it returns `false`, then `taker` waits in the queue. */
  take(share: number, taker: Taker): boolean {
    if (this.#waiting.length === 0 && this.#hasRoomFor(share)) {
      this.#free -= share;
      return true;
    }

    this.#waiting.push({ taker, share });
    if (this.#unsaved > 0) this.#askForSave();
    return false;
  }

  /** Takes `taker` out of the queue. `grant` must follow. */
  withdraw(taker: Taker): void {
    const place = this.#waiting.findIndex((waiting) => waiting.taker === taker);
    if (place >= 0) this.#waiting.splice(place, 1);
  }

  /** Call this when a handler has ended. */
  giveBack(share: number): void {
    if (this.#gate.isUnsaved) this.#unsaved += share;
    else this.#free += share;
    this.grant();
  }

  /** Call this when `save` has run. */
  onSaveBegun(): void {
    this.#free += this.#unsaved;
    this.#unsaved = 0;
    this.grant();
  }

  /** Lets waiting messages run while there is room. */
  grant(): void {
    // The handlers that run here give their shares back, and must not start a second loop.
    if (this.#isGranting || this.#waiting.length === 0) return;

    this.#isGranting = true;
    for (let [first] = this.#waiting; first && this.#hasRoomFor(first.share); [first] = this.#waiting) {
      this.#waiting.shift();
      this.#free -= first.share;
      first.taker.onGranted();
    }
    this.#isGranting = false;

    if (this.#waiting.length > 0 && this.#unsaved > 0) this.#askForSave();
  }

  #hasRoomFor(share: number): boolean {
    return share <= this.#free && this.#gate.heldBytes < MAX_HELD_BYTES;
  }
}
