/**
 * Builds an executor from its parts: the membership, the objects, and the handles that the service gets.
 *
 * Nothing here does I/O. `join` connects the result to a holder, and the testkit to its pretend cluster.
 */

import { Admission } from "./core/admission.js";
import type { Assignment } from "./core/assignment.js";
import type { Clock } from "./core/clock.js";
import type { LinkSetup } from "./core/link.js";
import { Member } from "./core/member.js";
import type { Logger } from "./core/service.js";
import { Watch } from "./core/watch/watch.js";
import { xxh3 } from "./core/xxh3.js";
import type { Handler, Lease } from "./handler.js";
import { nativeXxh3 } from "./installed.js";
import { ShardLease } from "./lease.js";
import type { KindDefinition } from "./objects/definitions/definition.js";
import { ObjectsLayer } from "./objects/layer.js";
import { ObjectsLink } from "./objects/link.js";
import type { ObjectsSetup } from "./objects/owner/context.js";
import { notMine } from "./responses/not-mine.js";
import { Shards } from "./shards.js";

const hash = nativeXxh3() ?? xxh3;

export interface Setup<S> {
  readonly name: string;
  /** Whether `shard-manager up` or `dev` has started this process. */
  readonly hasUnit?: boolean;
  readonly handler: Handler<S> | undefined;
  readonly logger: Logger;
  readonly clock: Clock;
  /** The settings of objects. They are present only if the executor has a store. */
  readonly objects?: ObjectsSetup;
  /** The kinds to serve. They are ignored without `objects`. */
  readonly kinds: readonly KindDefinition[];
}

/** An executor that is not connected to a holder yet. */
export interface Parts<S> {
  readonly member: Member<S, Lease>;
  readonly shards: Shards<S>;
  readonly objects: ObjectsLayer | undefined;
  readonly watch: Watch;
  /** Connects `objects` to a real holder. */
  readonly secondConnection: LinkSetup["secondConnection"];
}

export function assemble<S>(setup: Setup<S>): Parts<S> {
  const { name, hasUnit, logger, clock } = setup;
  const handler = setup.handler ?? { onAssigned: () => undefined as S, onLost() {} };
  const hasHandler = handler === setup.handler;

  // `newLease` runs only once a shard is assigned. By then `member` and `shards` exist.
  const newLease = (assignment: Assignment<S, Lease>): Lease => new ShardLease(assignment, member.table, shards);
  const member: Member<S, Lease> = new Member({ name, hasUnit, handler, hasHandler, logger, clock, newLease });
  const admission = new Admission(member, { hash, notMine });

  const watch = new Watch(logger);
  const objects = setup.objects && new ObjectsLayer(admission, watch, setup.objects, (kind) => member.addKind(kind));
  if (objects) member.metrics = () => objects.metrics.text();
  for (const kind of setup.kinds) objects?.bind(kind);

  const shards: Shards<S> = new Shards(member, admission, objects);
  const secondConnection: LinkSetup["secondConnection"] =
    objects && ((socket, application) => new ObjectsLink(objects, logger, socket, application));
  return { member, shards, objects, watch, secondConnection };
}
