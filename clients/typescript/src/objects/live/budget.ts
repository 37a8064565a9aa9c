/**
 * Bounds the input that one save covers, so that edits which fit alone do not fail together (N6).
 *
 * A message takes its "share" of the instance's budget before its handler runs, first come, first served. If the model
 * has unsaved changes when the handler ends, the share stays taken until the next save begins.
 *
 * A slow handler lends its share to the messages that wait, so that it holds up nobody. Two slow large edits could then
 * share a save. So large messages are handled one at a time, and wait for each other outside the budget's queue.
 *
 * Messages also wait for the pacer, so that a burst of them cannot stall the process.
 */

import { unscoped } from "../../core/scope.js";
import type { Gate } from "./gate.js";
import type { Lanes } from "./lanes.js";

export const BUDGET_BYTES = 256 * 1024;
/** A turn may have 1,000 sends and events, which leaves eight for each message. */
export const MAX_MESSAGES_PER_SAVE = 125;
const MIN_SHARE_BYTES = Math.floor(BUDGET_BYTES / MAX_MESSAGES_PER_SAVE);
export const LARGE_BYTES = BUDGET_BYTES / 2;
export const SLOW_MS = 500;
/** Input also waits while the gate holds this much output. */
export const MAX_HELD_BYTES = 8 * 1024 * 1024;

export interface Taker {
  /** The share that it has waited for is now taken. */
  onGranted(share: Share): void;
}

export class Share {
  readonly bytes: number;
  readonly taker: Taker;
  /** Whether the share is free for others, though its handler still runs. */
  isLent = false;

  constructor(messageBytes: number, taker: Taker) {
    this.bytes = Math.min(Math.max(messageBytes, MIN_SHARE_BYTES), BUDGET_BYTES);
    this.taker = taker;
  }

  get isLarge(): boolean {
    return this.bytes > LARGE_BYTES;
  }
}

export class Budget {
  readonly #gate: Gate;
  readonly #lanes: Lanes;
  readonly #askForSave: () => void;
  readonly #waiting: Share[] = [];
  /** The shares of large messages. Only the first may be in `#waiting`, or be taken. */
  readonly #large: Share[] = [];
  /** When each async handler that has not lent its share becomes slow, earliest first. */
  readonly #slowAt = new Map<Share, number>();
  /** It is set only while a message waits. */
  #slowTimer: NodeJS.Timeout | undefined;
  /** It is below 0 while shares that were lent are unsaved. */
  #free = BUDGET_BYTES;
  /** The shares that the next save frees. */
  #unsaved = 0;
  #isGranting = false;
  #awaitsPacer = false;

  constructor(gate: Gate, lanes: Lanes, askForSave: () => void) {
    this.#lanes = lanes;
    this.#gate = gate;
    this.#askForSave = askForSave;
  }

  /** Takes a share. If it returns `false`, the share waits in a queue. */
  take(share: Share): boolean {
    if (share.isLarge) {
      this.#large.push(share);
      if (this.#large.length > 1) return false;
    }

    if (this.#waiting.length === 0 && this.#hasRoomFor(share)) {
      this.#free -= share.bytes;
      return true;
    }

    this.#waiting.push(share);
    this.#makeRoom();
    return false;
  }

  /** Takes a share that waits out of its queue. `grant` must follow. */
  withdraw(share: Share): void {
    const place = this.#waiting.indexOf(share);
    if (place >= 0) this.#waiting.splice(place, 1);
    if (share.isLarge) this.#leaveLarge(share);
  }

  /** Call this when a handler has returned a promise. */
  noteAsync(share: Share): void {
    this.#slowAt.set(share, performance.now() + SLOW_MS);
    this.#makeRoom();
  }

  /** Call this when a handler has ended. */
  giveBack(share: Share): void {
    if (this.#slowAt.size > 0) this.#slowAt.delete(share);
    if (share.isLent) this.#free -= share.bytes;

    if (this.#gate.isUnsaved) this.#unsaved += share.bytes;
    else this.#free += share.bytes;

    if (share.isLarge) this.#leaveLarge(share);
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
    for (let [first] = this.#waiting; first && this.#hasRoomFor(first); [first] = this.#waiting) {
      this.#waiting.shift();
      this.#free -= first.bytes;
      first.taker.onGranted(first);
    }
    this.#isGranting = false;

    this.#makeRoom();
  }

  #hasRoomFor(share: Share): boolean {
    return share.bytes <= this.#free && this.#gate.heldBytes < MAX_HELD_BYTES && this.#mayRun;
  }

  get #mayRun(): boolean {
    return this.#lanes.pacer.mayRun(this.#lanes.traffic);
  }

  /** If a message waits for the pacer, queues it there. Otherwise asks for a save, and watches for a slow handler. */
  #makeRoom(): void {
    if (this.#waiting.length === 0 || this.#awaitsPacer) return;
    if (!this.#mayRun) {
      this.#grantInTurn();
      return;
    }

    if (this.#unsaved > 0) this.#askForSave();

    if (this.#slowTimer || this.#slowAt.size === 0) return;
    const [earliest = 0] = this.#slowAt.values();
    const leftMs = Math.max(Math.ceil(earliest - performance.now()), 0);
    this.#slowTimer = unscoped(() => setTimeout(() => this.#lendSlowShares(), leftMs));
  }

  #grantInTurn(): void {
    const { pacer, traffic } = this.#lanes;
    this.#awaitsPacer = true;
    pacer.enqueue(traffic, () => {
      this.#awaitsPacer = false;
      this.grant();
    });
  }

  #lendSlowShares(): void {
    const now = performance.now();
    for (const [share, slowAt] of this.#slowAt) {
      if (slowAt > now) break;
      this.#slowAt.delete(share);
      share.isLent = true;
      this.#free += share.bytes;
    }

    this.#slowTimer = undefined;
    this.grant();
  }

  #leaveLarge(share: Share): void {
    const place = this.#large.indexOf(share);
    this.#large.splice(place, 1);

    const [next] = this.#large;
    if (place === 0 && next) this.#waiting.push(next);
  }
}
