/**
 * One timer for the deadlines of all sockets and handlers of a kind.
 *
 * Deadlines are counted in its runs, not in time. So a blocked event loop makes no client look silent.
 */

import { unscoped } from "../../core/scope.js";

const TICK_MS = 1000;
/** How long a load, a reload or a connection's handler may take. */
const HANDLER_SECONDS = 30;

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

  /** Calls `onTimeout` when a handler's time is over, unless the result is passed to `delete` first. */
  timeHandler(onTimeout: (error: Error) => void, limitSeconds = HANDLER_SECONDS): Ticking {
    let seconds = 0;
    const deadline = {
      tick: (): void => {
        seconds++;
        if (seconds <= limitSeconds) return;
        this.delete(deadline);
        onTimeout(new Error(`it has not returned within ${limitSeconds} s`));
      },
    };
    this.add(deadline);
    return deadline;
  }

  #tick(): void {
    for (const member of this.#members) member.tick();

    if (this.#members.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}
