/** One admitted call on a shard. A hand-over waits until the call is released. The public API calls it an `Entry`. */

import type { HeldShard, OpenCall } from "./interface.js";
import { noteEntry, type Scope } from "./scope.js";

export class Call<S, L> implements OpenCall<S, L> {
  readonly state: S;
  readonly lease: L;
  readonly #held: HeldShard;
  readonly #scope: Scope | undefined;
  #released = false;

  constructor(held: HeldShard, state: S, lease: L, scope: Scope | undefined) {
    this.state = state;
    this.lease = lease;
    this.#held = held;
    this.#scope = scope;
    held.beginCall();
    held.addCost(1);
    scope?.add(held);
    noteEntry(held.shard, scope);
  }

  get held(): HeldShard {
    return this.#held;
  }

  release(): void {
    if (this.#released) return;
    this.#released = true;
    this.#scope?.remove(this.#held);
    this.#held.endCall();
  }

  [Symbol.dispose](): void {
    this.release();
  }
}
