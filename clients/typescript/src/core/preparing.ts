/**
 * Loads shards ahead of a move, so that the move itself is short.
 *
 * The present owner still serves such a shard, so `onPrepare` gets no epoch and only reads. If the shard is then
 * assigned here, `onPromoted` gets the prepared state.
 */

import { describe } from "./errors.js";
import type { Callbacks, Logger } from "./service.js";
import type { Holdings } from "./wire.js";

interface Job<S> {
  readonly unwanted: AbortController;
  prepared?: { state: S };
  failure?: string;
}

export class Preparing<S, L> {
  readonly #handler: Callbacks<S, L>;
  readonly #logger: Logger;
  readonly #onFinished: (shard: number) => void;
  readonly #jobs = new Map<number, Job<S>>();

  constructor(handler: Callbacks<S, L>, logger: Logger, onFinished: (shard: number) => void) {
    this.#handler = handler;
    this.#logger = logger;
    this.#onFinished = onFinished;
  }

  /**
   * Starts to prepare the `coming` shards. Drops other preparations, except those of shards that are now owned here.
   */
  follow(coming: readonly number[], isOwned: (shard: number) => boolean = () => false): void {
    for (const [shard, job] of this.#jobs) {
      if (coming.includes(shard) || isOwned(shard)) continue;
      this.#jobs.delete(shard);
      job.unwanted.abort();
    }

    for (const shard of coming) {
      if (this.#jobs.has(shard) || isOwned(shard)) continue;
      const job = { unwanted: new AbortController() };
      this.#jobs.set(shard, job);
      queueMicrotask(() => void this.#run(shard, job));
    }
  }

  /**
   * Removes the preparation of `shard`, and returns its state. An unfinished preparation is aborted, and gives no
   * state.
   */
  take(shard: number): { state: S } | undefined {
    const job = this.#jobs.get(shard);
    this.#jobs.delete(shard);
    if (job?.prepared && this.#handler.onPromoted) return job.prepared;
    job?.unwanted.abort();
    return undefined;
  }

  report(holdings: Holdings): void {
    for (const [shard, { prepared, failure }] of this.#jobs) {
      if (prepared) holdings.prepared.push(shard);
      else if (failure !== undefined) holdings.prepare_failed[shard] = failure;
    }
  }

  async #run(shard: number, job: Job<S>): Promise<void> {
    const { signal } = job.unwanted;
    if (signal.aborted) return;
    try {
      if (!this.#handler.onPrepare) throw new Error("the handler has no onPrepare");
      job.prepared = { state: await this.#handler.onPrepare(shard, signal) };
    } catch (error) {
      if (signal.aborted) return;
      job.failure = describe(error);
      this.#logger.warn(`leasehold: shard ${shard} could not be prepared, and its owner serves on: ${job.failure}`);
    }
    this.#onFinished(shard);
  }
}
