/**
 * One timer for the deadlines of all sockets and handlers of a kind.
 *
 * Deadlines are counted in its runs, not in time. So a blocked event loop makes no client look silent.
 */

import { unscoped } from "../../core/scope.js";

const TICK_MS = 1000;
/** How long a load, a reload, a connection's handler or the promise of its value may take. */
export const HANDLER_SECONDS = 30;

export interface Ticking {
  /** Called once a second. */
  tick(): void;
}

export class Ticker {
  readonly #members = new Set<Ticking>();
  #timer: NodeJS.Timeout | undefined;

  add(member: Ticking): void {
    this.#members.add(member);
    this.#timer ??= unscoped(() => setInterval(() => this.#tick(), TICK_MS).unref());
  }

  delete(member: Ticking): void {
    this.#members.delete(member);
  }

  #tick(): void {
    for (const member of this.#members) member.tick();

    if (this.#members.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}

/** The time that one piece of work has. */
export class Deadline implements Ticking {
  readonly #limitSeconds: number;
  #seconds = 0;
  /** How many waits that do not count are under way. */
  #waits = 0;
  #started: { readonly ticker: Ticker; readonly onTimeout: (error: Error) => void } | undefined;

  constructor(limitSeconds = HANDLER_SECONDS) {
    this.#limitSeconds = limitSeconds;
  }

  /** Calls `onTimeout` when the time is over, unless `stop` is called first. */
  start(ticker: Ticker, onTimeout: (error: Error) => void): void {
    this.#started = { ticker, onTimeout };
    ticker.add(this);
  }

  stop(): void {
    this.#started?.ticker.delete(this);
    this.#started = undefined;
  }

  /** No time passes until `wait` is fulfilled, and the work then has all of its time again. */
  async restartAfter(wait: Promise<void>): Promise<void> {
    this.#waits++;
    await wait;
    this.#waits--;
    this.#seconds = 0;
  }

  tick(): void {
    if (this.#waits === 0) this.#seconds++;
    if (this.#seconds <= this.#limitSeconds) return;

    const started = this.#started;
    this.stop();
    started?.onTimeout(new Error(`it has not returned within ${this.#limitSeconds} s`));
  }
}
