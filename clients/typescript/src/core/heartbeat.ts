/**
 * Renews the lease between the steps that Leasehold begins.
 *
 * A "step" is the service's code up to its next `await`. Steps that are ready together run one after another, and a
 * renewal needs several iterations of the event loop. So steps that are each harmless could add up to a stall. To
 * prevent that, whatever begins a step asks here first. If the last renewal is overdue, a claim goes out, and steps
 * wait for its answer.
 *
 * A "beat" is the usual time between two answers of the holder.
 */

import type { Clock } from "./clock.js";
import type { HeartbeatWait } from "./interface.js";
import { limitWait, type Stall } from "./stall.js";
import { Deferred } from "./waiting.js";

const BEATS_PER_LEASE = 12;
/** Without a lower limit, each step would send a claim once the lease has ended. */
const MIN_BEAT_MS = 50;
/** While the event loop is free, the claim that was answered last is at most two beats old. */
const OVERDUE_BEATS = 3;

interface Wait {
  readonly since: number;
  readonly over: Deferred;
  readonly limit: NodeJS.Timeout;
}

export class Heartbeat implements HeartbeatWait {
  readonly #clock: Clock;
  readonly #stall: Stall;
  readonly #sendClaim: () => void;
  #beatMs = 0;
  #overdueAt = Number.POSITIVE_INFINITY;
  #validUntil = Number.NEGATIVE_INFINITY;
  /** Until this time, steps begin without any further check. */
  #freeUntil = Number.NEGATIVE_INFINITY;
  /** When this has last sent a claim. */
  #sentAt = Number.NEGATIVE_INFINITY;
  /** It is set while steps wait. */
  #wait: Wait | undefined;
  /** Whether a wait has ended, and no step has asked since. */
  #hasWaited = false;

  constructor(clock: Clock, stall: Stall, sendClaim: () => void) {
    this.#clock = clock;
    this.#stall = stall;
    this.#sendClaim = sendClaim;
  }

  get answered(): Promise<void> {
    return this.#wait?.over.promise ?? this.#stall.decided;
  }

  mustWait(): boolean {
    const now = this.#clock();
    if (now < this.#freeUntil) return false;
    if (this.#stall.mustWait()) return true;
    if (now >= this.#validUntil) return false;

    // After a wait, steps get at least one beat. Otherwise they would starve while other code keeps the event loop so
    // busy that each answer is overdue when it is read.
    if (this.#hasWaited) {
      this.#hasWaited = false;
      this.#freeUntil = Math.min(Math.max(this.#overdueAt, now + this.#beatMs), this.#validUntil);
      return false;
    }

    if (!this.#wait) {
      // The limit lets a slow holder only slow steps down.
      this.#wait = { since: now, over: new Deferred(), limit: limitWait(() => this.endWait()) };
      this.sendIfOverdue();
    }
    return true;
  }

  sendIfOverdue(): void {
    const now = this.#clock();
    if (now < this.#overdueAt || now < this.#sentAt + this.#beatMs) return;
    this.#sentAt = now;
    this.#sendClaim();
  }

  /** Notes that the holder has answered the claim that was sent at `sentAt`. */
  onRenewal(sentAt: number, validMs: number): void {
    this.#beatMs = Math.max(validMs / BEATS_PER_LEASE, MIN_BEAT_MS);
    this.#overdueAt = sentAt + OVERDUE_BEATS * this.#beatMs;
    this.#validUntil = sentAt + validMs;

    if (this.#wait) {
      // An answer that has lain in the socket during a long step leaves too little of the lease for the next one.
      if (sentAt >= this.#wait.since - this.#beatMs) this.endWait();
    } else if (!this.#hasWaited) {
      this.#freeUntil = Math.min(Math.max(this.#freeUntil, this.#overdueAt), this.#validUntil);
    }
  }

  /** Lets the waiting steps go on. */
  endWait(): void {
    if (!this.#wait) return;
    clearInterval(this.#wait.limit);
    this.#wait.over.resolve();
    this.#wait = undefined;
    this.#hasWaited = true;
  }
}
