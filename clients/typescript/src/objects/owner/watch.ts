/**
 * Follows the committed state of one object, in its owner.
 *
 * A watcher keeps no queue of states: when it is ready, it gets the latest. No hand-over waits for it.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { Deferred, unlessAborted } from "../../core/waiting.js";
import { hasCode } from "../errors.js";
import { isSame } from "../values/encoding.js";
import type { CachedObject, Row } from "./object.js";

export const LOAD_AGAIN_AFTER_MS = 200;

/** What a watcher gets of the object's present row. */
export type View<V> = (object: CachedObject, row: Row) => V;

export async function* watchStates<V>(
  object: CachedObject,
  view: View<V>,
  signal: AbortSignal | undefined,
): AsyncGenerator<V, void, undefined> {
  const watcher = new Watcher(object, signal);
  const { stall, pacer } = object.shard.context;
  let shown: Row | undefined;
  try {
    for (;;) {
      while (stall.mustWait()) await stall.decided;
      if (!watcher.isActive) return;

      const { row } = object;
      if (!row) {
        // If the database is unavailable, the watcher fails only if it has not yielded a state yet. Later loads are
        // retried.
        await (shown ? watcher.loadAgain() : watcher.load());
        continue;
      }
      if (shown && isSame(row.state, shown.state)) {
        await watcher.nextChange();
        continue;
      }

      // The shard and the row may change while the pacer delays this watcher, so look at both again.
      await pacer.wait();
      while (stall.mustWait()) await stall.decided;
      if (!watcher.isActive || !object.row) continue;
      shown = object.row;
      yield view(object, shown);
    }
  } catch (error) {
    if (!watcher.wasStoppedBy(error)) throw error;
  } finally {
    watcher.stop();
  }
}

class Watcher {
  readonly #object: CachedObject;
  readonly #signals: AbortSignal[];
  readonly #stopped = new AbortController();
  #changed: Deferred | undefined;

  constructor(object: CachedObject, signal: AbortSignal | undefined) {
    this.#object = object;
    this.#signals = [object.shard.held.ending, ...(signal ? [signal] : [])];
    object.pin();
    object.watchers ??= new Set();
    object.watchers.add(this.#wake);
    for (const each of this.#signals) each.addEventListener("abort", this.stop);
    if (signal?.aborted) this.stop();
  }

  get isActive(): boolean {
    const { held } = this.#object.shard;
    return held.check() && held.admits && !this.#stopped.signal.aborted;
  }

  nextChange(): Promise<void> {
    this.#changed = new Deferred();
    return this.#changed.promise;
  }

  load(): Promise<unknown> {
    return unlessAborted(this.#stopped.signal, this.#object.load());
  }

  /** Like `load`, but it pauses instead of failing while the database is away. */
  async loadAgain(): Promise<void> {
    try {
      await this.load();
    } catch (error) {
      if (!hasCode(error, "STORE_UNAVAILABLE", "OVERLOADED", "TURN_CANCELLED")) throw error;
      await sleep(LOAD_AGAIN_AFTER_MS, undefined, { signal: this.#stopped.signal });
    }
  }

  wasStoppedBy(error: unknown): boolean {
    return this.#stopped.signal.aborted && Object(error).name === "AbortError";
  }

  /** Frees the object at once, even if the reader never asks for another state. */
  readonly stop = (): void => {
    const wasWatching = this.#object.watchers?.delete(this.#wake);
    if (!wasWatching) return;

    for (const each of this.#signals) each.removeEventListener("abort", this.stop);
    if (this.#object.watchers?.size === 0) this.#object.shared = undefined;
    this.#stopped.abort();
    this.#object.unpin();
    this.#wake();
  };

  readonly #wake = (): void => this.#changed?.resolve();
}
