/** Holds the objects in memory, and evicts those that were used longest ago (K8). */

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
  /** By kind and key. */
  readonly #objects = new Map<string, Map<string, CachedObject>>();
  /** The ends of the list of objects that are not in use. A `Set` gets slow when its first item is removed often. */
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
    this.#objects.set(kind, (this.#objects.get(kind) ?? new Map()).set(key, object));
    this.count++;
  }

  delete(object: CachedObject): void {
    this.#objects.get(object.address.kind)?.delete(object.address.key);
    this.unlist(object);
    this.count--;
  }

  /** Has every object loaded again (K12). */
  dropRows(): void {
    this.drops++;
    for (const objects of this.#objects.values()) for (const object of objects.values()) object.unload();
  }

  /** Keeps `object` from being evicted. */
  unlist(object: CachedObject): void {
    const { older, newer } = object;
    if (older) older.newer = newer;
    if (newer) newer.older = older;
    if (this.#oldest === object) this.#oldest = newer;
    if (this.#newest === object) this.#newest = older;
    object.older = object.newer = undefined;
  }

  /** Makes `object` the last to be evicted. */
  list(object: CachedObject): void {
    object.usedAt = this.#clock();
    object.older = this.#newest;
    if (this.#newest) this.#newest.newer = object;
    this.#newest = object;
    this.#oldest ??= object;
    this.#sweep ??= unscoped(() => setInterval(() => this.trim(), SWEEP_EVERY_MS).unref());
    this.trim(object.usedAt);
  }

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
