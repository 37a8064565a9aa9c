/**
 * Where the work of one instance waits for the pacer, so that a crowd leaves the event loop to others (B4).
 *
 * Messages and writes share a lane. A socket keeps its turn until it has taken its output or makes us wait, so input is
 * handled no faster than its output is written. Arrivals have a lane of their own, so that a newcomer need not wait for
 * what the whole room is still owed.
 */

import type { Pacer } from "../pacer.js";

export class Lanes {
  readonly pacer: Pacer;
  /** For `connect`, `disconnect`, and the first write to each socket. */
  readonly arrivals = {};
  /** For `message`, and all later writes. */
  readonly traffic = {};

  constructor(pacer: Pacer) {
    this.pacer = pacer;
  }
}
