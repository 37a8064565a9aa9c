/** The `Lease` that the service gets for an assignment. It shows only the public part of `Assignment`. */

import type { Assignment } from "./core/assignment.js";
import { checkCount, describe, Fenced } from "./core/errors.js";
import type { Quotas } from "./core/quotas.js";
import { unscoped } from "./core/scope.js";
import type { Awaitable } from "./core/service.js";
import type { ShardTable } from "./core/table.js";
import { unlessAborted } from "./core/waiting.js";
import { MAX_U32 } from "./core/wire.js";
import type { Lease } from "./handler.js";
import type { Shards } from "./shards.js";

export class ShardLease<S> implements Lease {
  readonly shard: number;
  readonly epoch: bigint;
  readonly writer: string;
  readonly #assignment: Assignment<S, Lease>;
  readonly #table: ShardTable<S, Lease>;
  readonly #shards: Shards<S>;

  constructor(assignment: Assignment<S, Lease>, table: ShardTable<S, Lease>, shards: Shards<S>) {
    this.shard = assignment.shard;
    this.epoch = assignment.epoch;
    this.writer = table.writer;
    this.#assignment = assignment;
    this.#table = table;
    this.#shards = shards;
  }

  get validForMs(): number {
    if (!this.#assignment.check()) return 0;
    return Math.max(0, Math.min(this.#table.validUntil, this.#assignment.deadline) - this.#table.clock());
  }

  // These getters read the clock first. So `lease.over.aborted` is correct after a pause of the process, even before
  // any timer has run.
  get ending(): AbortSignal {
    this.#assignment.check();
    return this.#assignment.ending;
  }

  get over(): AbortSignal {
    this.#assignment.check();
    return this.#assignment.over;
  }

  get shards(): Shards<unknown> {
    return this.#shards;
  }

  get quotas(): Quotas {
    return this.shards.quotas;
  }

  spawn(task: (signal: AbortSignal) => unknown): void {
    unscoped(() => this.#assignment.spawn(task));
  }

  async guard<T>(work: (signal: AbortSignal) => Awaitable<T>): Promise<T> {
    const { stall } = this.#table;
    while (stall.mustWait()) await stall.decided;
    const { over } = this;
    over.throwIfAborted();

    // The process may stall during `work`, so the lease is checked again afterwards, once the holder has answered.
    let result: T;
    try {
      result = await unlessAborted(over, work(over));
    } finally {
      while (stall.mustWait()) await stall.decided;
    }
    this.over.throwIfAborted();
    return result;
  }

  async write<T>(work: (signal: AbortSignal) => Awaitable<T>): Promise<T> {
    try {
      const result = await this.guard(work);
      this.#table.failedWrites = 0;
      return result;
    } catch (error) {
      if (error instanceof Fenced) this.#assignment.fence(error);
      else if (!this.#assignment.over.aborted) this.#table.failedWrites++;
      throw error;
    }
  }

  fenced(recorded: bigint | number | string): void {
    this.#assignment.fence(new Fenced(recorded));
  }

  giveBack(why: string): void {
    this.#assignment.giveBack(describe(why));
  }

  addCost(cost: number): void {
    checkCount("cost", cost, MAX_U32);
    this.#assignment.addCost(cost);
  }

  toString(): string {
    return this.#assignment.toString();
  }
}
