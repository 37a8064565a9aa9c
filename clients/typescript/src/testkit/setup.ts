/** What the parts of the testkit's holder share. */

import type { HeldShard } from "../core/interface.js";
import type { Logger } from "../core/service.js";
import type { ObjectsLayer } from "../objects/layer.js";
import type { TestDatabase } from "./database.js";
import type { Runner } from "./runner.js";

export interface HolderOptions {
  readonly objects: ObjectsLayer;
  readonly logger: Logger;
  readonly exactTime: boolean;
  readonly shardOf: (key: string) => number;
  /** The assignment of the key's shard, unless the executor's lease has run out. */
  readonly heldFor: (key: string) => HeldShard | undefined;
}

export interface Setup extends HolderOptions {
  readonly database: TestDatabase;
  readonly runner: Runner;
  /** Notes that something has ended or changed, so that other work may be due. */
  readonly wake: () => void;
  /** Fails the test. */
  readonly fail: (why: string) => void;
}

/**
 * Returns `undefined` if the shard of `key` admits calls. Otherwise returns a name for the shard, under which a
 * `Timetable` queues the work that waits for it.
 */
export function missingShard({ heldFor, shardOf }: Setup, key: string): string | undefined {
  return heldFor(key)?.admits ? undefined : `shard ${shardOf(key)}`;
}
