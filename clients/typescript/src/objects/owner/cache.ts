/**
 * Keeps objects in memory, within limits on their count, their bytes and their idle time.
 *
 * Objects that are not in use are in a linked list, and those that were used longest ago are evicted first.
 */

import type { Clock } from "../../core/clock.js";
import { unscoped } from "../../core/scope.js";
import type { CacheOptions } from "../definitions/api.js";
import type { CachedObject } from "./object.js";

const SWEEP_EVERY_MS = 1000;

export class Cache {
  count = 0;
  bytes = 0;
  evictions = 0;
  /** How often all rows were dropped. The answer to a request from before a drop must not be cached. */
  drops = 0;
  readonly #limits: Required<CacheOptions>;
  readonly #clock: Clock;
  /** All objects in memory, by kind and then by key. */
  readonly #objects = new Map<string, Map<string, CachedObject>>();
  /**
   * The ends of the list of objects that are not in use. It is a linked list because a `Set` gets slow if its first
   * item is removed often.
   */
  #oldest: CachedObject | undefined;
  #newest: CachedObject | undefined;
  #sweep: NodeJS.Timeout | undefined;

  constructor(options: CacheOptions, clock: Clock) {
    const { cacheObjects = 100_000, cacheBytes = 256 * 1024 * 1024, cacheIdleMs = 300_000 } = options;
    this.#limits = { cacheObjects, cacheBytes, cacheIdleMs };
    this.#clock = clock;
  }

  find(kind: string, key: string): CachedObject | undefined {
    return this.#objects.get(kind)?.get(key);
  }

  add(object: CachedObject): void {
    const { kind, key } = object.address;
    const ofKind = this.#objects.get(kind) ?? new Map();
    ofKind.set(key, object);
    this.#objects.set(kind, ofKind);
    this.count++;
  }

  delete(object: CachedObject): void {
    this.#objects.get(object.address.kind)?.delete(object.address.key);
    this.unlist(object);
    this.count--;
  }

  /**
   * Drops every cached row, because the database has gone back, as after a restore. Each is loaded again when it is
   * used.
   */
  dropRows(): void {
    this.drops++;
    for (const ofKind of this.#objects.values()) {
      for (const object of ofKind.values()) object.unload();
    }
  }

  /** Takes `object` off the list, which keeps it from being evicted. */
  unlist(object: CachedObject): void {
    const { older, newer } = object;
    if (older) older.newer = newer;
    if (newer) newer.older = older;
    if (this.#oldest === object) this.#oldest = newer;
    if (this.#newest === object) this.#newest = older;
    object.older = undefined;
    object.newer = undefined;
  }

  /** Puts `object` at the end of the list, so that it is evicted last. */
  list(object: CachedObject): void {
    object.usedAt = this.#clock();
    object.older = this.#newest;
    if (this.#newest) this.#newest.newer = object;
    this.#newest = object;
    this.#oldest ??= object;

    this.#sweep ??= unscoped(() => setInterval(() => this.trim(), SWEEP_EVERY_MS).unref());
    this.trim(object.usedAt);
  }

  /** Evicts objects until the limits hold. The timer stops once the cache is empty. */
  trim(now = this.#clock()): void {
    const { cacheObjects, cacheBytes, cacheIdleMs } = this.#limits;
    while (this.#oldest) {
      if (this.count <= cacheObjects && this.bytes <= cacheBytes && now - this.#oldest.usedAt < cacheIdleMs) return;
      this.#oldest.remove();
      this.evictions++;
    }

    if (this.count > 0) return;
    clearInterval(this.#sweep);
    this.#sweep = undefined;
  }
}
