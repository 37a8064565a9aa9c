/**
 * Watches the states of objects from any process.
 *
 * All watchers of one object share one loop of long polls. The loop keeps only the latest state, so a slow watcher
 * skips states and holds nobody up.
 */

import { unscoped } from "../../core/scope.js";
import type { WatchOptions } from "../definitions/api.js";
import { type Encoded, type Encoding, isSame, stateIn } from "../values/encoding.js";
import type { Answers, Read } from "../wire.js";
import type { Caller } from "./caller.js";
import { poll, Subscriber } from "./polling.js";

interface Seen {
  readonly state: Encoded | undefined;
  /** What watchers with the option `shared` get. */
  shared?: { readonly state: unknown };
}

/** The loop of long polls for one object, and the watchers that share it. */
class Watched {
  readonly watchers = new Set<Subscriber>();
  readonly abandon = new AbortController();
  latest: Seen | undefined;
  /** Set once the loop has ended. If it has no error, this process has left or the last watcher has stopped. */
  ending: { error?: unknown } | undefined;

  async run(caller: Caller, read: Read): Promise<void> {
    const { signal } = this.abandon;
    try {
      let answer: Answers["read"] | undefined = await caller.read(read, signal);
      while (answer) {
        const state = stateIn(answer);
        if (!this.latest || !isSame(state, this.latest.state)) {
          this.latest = { state };
          this.#wake();
        }
        answer = await poll(caller, { ...read, seen: answer.tag }, signal);
      }
      this.ending = {};
    } catch (error) {
      this.ending = { error };
    }
    this.#wake();
  }

  #wake(): void {
    for (const watcher of this.watchers) watcher.wake();
  }
}

export class RemoteStates {
  readonly #caller: Caller;
  readonly #watched = new Map<string, Watched>();

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  async *watch<T>(read: Read, encoding: Encoding<T>, options: WatchOptions): AsyncGenerator<T, void, undefined> {
    if (options.signal?.aborted) return;

    const id = `${read.kind} ${read.key}`;
    const watched = this.#join(id, read);
    const watcher = new Subscriber(options.signal, () => this.#leave(id, watched, watcher));
    watched.watchers.add(watcher);

    let shown: Seen | undefined;
    try {
      while (!watcher.stopped && !watched.ending) {
        if (watched.latest === shown) await watcher.wait();
        await this.#caller.pacer.wait();

        const { latest } = watched;
        if (watcher.stopped || !latest || latest === shown) continue;

        shown = latest;
        if (options.shared) latest.shared ??= { state: encoding.decode(latest.state) };
        yield options.shared ? (latest.shared?.state as T) : encoding.decode(latest.state);
      }
      if (!watcher.stopped && watched.ending?.error) throw watched.ending.error;
    } finally {
      watcher.stop();
    }
  }

  #join(id: string, read: Read): Watched {
    const known = this.#watched.get(id);
    if (known && !known.ending) return known;
    const watched = new Watched();
    this.#watched.set(id, watched);
    void unscoped(() => watched.run(this.#caller, read));
    return watched;
  }

  #leave(id: string, watched: Watched, watcher: Subscriber): void {
    watched.watchers.delete(watcher);
    if (watched.watchers.size > 0) return;
    watched.abandon.abort();
    if (this.#watched.get(id) === watched) this.#watched.delete(id);
  }
}
