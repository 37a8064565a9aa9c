/**
 * The cached objects of one assignment, and the accesses to them.
 *
 * It cancels the accesses as the hand-over or the loss proceeds, and removes the objects when the lease is over. So
 * nothing that is cached outlives its assignment.
 */

import type { HeldShard } from "../../core/interface.js";
import type { Access } from "./access.js";
import type { OwnerContext } from "./context.js";
import { CachedObject } from "./object.js";

/** Something that stays in a shard between turns, and must end when the shard leaves: a live instance. */
export interface Resident {
  /** Called when a hand-over begins, at half its grace, and when the lease is over. */
  onShardLeaving(): void;
}

export class ShardObjects {
  readonly context: OwnerContext;
  readonly held: HeldShard;
  readonly accesses = new Set<Access>();
  readonly objects = new Set<CachedObject>();
  readonly residents = new Set<Resident>();

  constructor(context: OwnerContext, held: HeldShard) {
    this.context = context;
    this.held = held;

    for (const signal of [held.ending, held.stopTasks, held.over]) {
      signal.addEventListener("abort", () => {
        for (const resident of this.residents) resident.onShardLeaving();
        for (const access of this.accesses) if (!access.hasSent) access.cancelIfOver();
      });
    }

    held.over.addEventListener("abort", () => {
      for (const object of this.objects) object.remove();
    });
  }

  /** Finds or adds an object. The caller must pin it at once. */
  object(kind: string, key: string): CachedObject {
    // A shard has one assignment at a time, so a cached object belongs to this one.
    return this.context.cache.find(kind, key) ?? new CachedObject(this, kind, key);
  }
}
