/**
 * Serves cached reads, which the protocol calls "peeks": the committed state from the owner's memory.
 *
 * If the row is not in memory, the peek is refused, and the holder reads the database instead.
 */

import type { PeekLine } from "../wire.js";
import type { OwnerContext } from "./context.js";
import type { CachedObject, Row } from "./object.js";

/** The row, if it can be read now without waiting. */
export function peek(context: OwnerContext, kind: string, key: string): Row | undefined {
  const object = context.cache.find(kind, key);
  return object?.isCommitting ? undefined : servedRow(object);
}

/**
 * Answers a peek, after the object's commit if one is under way. An object that is not in memory is loaded, so that the
 * next peek finds it.
 */
export function onPeek(context: OwnerContext, line: PeekLine): void {
  const object = context.cache.find(line.kind, line.key);
  if (object?.isCommitting) void object.commitEnd().then(() => answer(context, line, servedRow(object)));
  else answer(context, line, servedRow(object));
}

/** The row, if it is in memory and its shard is served here now. */
function servedRow(object: CachedObject | undefined): Row | undefined {
  if (!object || object.shard.context.stall.mustWait()) return undefined;
  if (!object.row || !object.shard.held.check() || !object.shard.held.admits) return undefined;
  object.shard.held.addCost(1);
  object.touch();
  return object.row;
}

function answer(context: OwnerContext, { run, kind, key }: PeekLine, row: Row | undefined): void {
  const { store, membership, stall } = context;
  if (row) {
    store.tell(row.state ? { type: "peeked", run, [row.state.format]: row.state.text } : { type: "peeked", run });
    return;
  }

  store.tell({ type: "ran", run, code: "NOT_MINE", message: "it is not in memory" });

  const held = stall.mustWait() ? undefined : membership.admitting(membership.shardOf(key));
  // A failure of this load is ignored. The holder reads the database too, and reports its own failure to the caller.
  if (held) void Promise.allSettled([context.objectsOf(held).object(kind, key).load()]);
}
