/** Cached reads: the committed state from the owner's memory. What is not there, the holder reads from the database. */

import type { PeekLine } from "../wire.js";
import type { OwnerContext } from "./context.js";
import type { Row } from "./object.js";

/** The row, if it is in memory and its shard is served here now. */
export function peek({ stall, cache }: OwnerContext, kind: string, key: string): Row | undefined {
  const object = stall.mustWait() ? undefined : cache.find(kind, key);
  if (!object?.row || !object.shard.held.check() || !object.shard.held.admits) return undefined;
  object.shard.held.addCost(1);
  object.touch();
  return object.row;
}

/** An object that is not in memory is loaded for the next read. */
export function onPeek(context: OwnerContext, { run, kind, key }: PeekLine): void {
  const { store, membership, stall } = context;
  const row = peek(context, kind, key);
  if (row) {
    store.tell(row.state ? { type: "peeked", run, [row.state.format]: row.state.text } : { type: "peeked", run });
    return;
  }
  store.tell({ type: "ran", run, code: "NOT_MINE", message: "it is not in memory" });
  const held = stall.mustWait() ? undefined : membership.admitting(membership.shardOf(key));
  // The holder's own read tells the caller of a failure.
  if (held) void Promise.allSettled([context.objectsOf(held).object(kind, key).load()]);
}
