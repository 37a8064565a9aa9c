/**
 * Keeps a client from hearing the room while its `connect` may still refuse it (N5).
 *
 * It stands between the gate and the pump. What others send is held until `connect` sends to the client or returns.
 * Events are held until it returns, because they must follow all that `connect` sends.
 */

import type { HandlerRun, Origin } from "./handler-run.js";
import { type Burst, type Item, MAX_OUTPUT_BYTES, Outbox } from "./outbox.js";
import type { Pump } from "./pump.js";

export class Newcomer {
  readonly #connect: HandlerRun;
  readonly #pump: Pump;
  readonly #onOverflow: () => void;
  readonly #others = new Outbox();
  readonly #events = new Outbox();
  #stage: "unheard" | "addressed" | "refused" = "unheard";

  constructor(connect: HandlerRun, pump: Pump, onOverflow: () => void) {
    this.#connect = connect;
    this.#pump = pump;
    this.#onOverflow = onOverflow;
  }

  /** Writes, holds or drops an item that has passed the gate. */
  write(item: Item, origin: Origin, burst: Burst): void {
    if (origin === this.#connect) this.#writeOwn(item, burst);
    else if (this.#stage === "refused") return;
    else if (origin === "event") this.#hold(item, this.#events, burst);
    else if (this.#stage === "unheard") this.#hold(item, this.#others, burst);
    else this.#pump.write(item, burst);
  }

  /** Writes all that is held. Call this when the gate has released all that was sent before `connect` returned. */
  admit(burst: Burst): void {
    this.#writeAll(this.#others, burst);
    this.#writeAll(this.#events, burst);
  }

  /** From now on, the client gets only what its `connect` has sent. */
  refuse(): void {
    this.#stage = "refused";
    this.#others.clear();
    this.#events.clear();
  }

  endBurst(): void {
    const heldBytes = this.#others.endBurst() + this.#events.endBurst();
    if (heldBytes <= MAX_OUTPUT_BYTES) return;
    this.refuse();
    this.#onOverflow();
  }

  #writeOwn(item: Item, burst: Burst): void {
    // A `drain` sends nothing, so it does not show that the client may hear the room.
    if (this.#stage === "unheard" && typeof item !== "function") {
      this.#stage = "addressed";
      this.#writeAll(this.#others, burst);
    }
    this.#pump.write(item, burst);
  }

  #hold(item: Item, outbox: Outbox, burst: Burst): void {
    if (!this.#others.isInBurst && !this.#events.isInBurst) burst.push(this);
    outbox.add(item);
  }

  #writeAll(outbox: Outbox, burst: Burst): void {
    for (let item = outbox.take(); item; item = outbox.take()) this.#pump.write(item, burst);
  }
}
