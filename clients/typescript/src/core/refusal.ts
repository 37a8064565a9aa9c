/** Why a shard is not served here, as plain data. The service gets it as a `NotMine`. */

import type { Location } from "./wire.js";

/** @internal The `shard` of a refusal that is about no particular shard. */
export const NO_SHARD = -1;

/** The executor that owns a shard. */
export interface Owner {
  /** Its name in the cluster. */
  readonly name: string;
  /** The `host:port` that it gave for callers. */
  readonly address: string;
  /** The epoch under which it owns the shard. */
  readonly epoch: bigint;
  /** Whether `address` is that of its gateway. Then a request needs the header `Leasehold-Key`. */
  readonly tunnelled: boolean;
}

export interface Refusal {
  readonly shard: number;
  /** A code of docs/reference/errors.md. */
  readonly reason: string;
  readonly message: string;
  /** The fields that go with that code. */
  readonly details: Record<string, string>;
  readonly owner?: Owner;
}

export function ownerIn({ owner }: Location): Owner | undefined {
  if (!owner) return undefined;
  return { name: owner.name, address: owner.address, epoch: BigInt(owner.epoch), tunnelled: owner.tunnelled ?? false };
}

export function noSuchShard(shard: number, count: number): Refusal {
  const details = { field: "shard", value: String(shard), accepted: `0 to ${count - 1}` };
  const message = `shard: "${details.value}" is not accepted; expected ${details.accepted}`;
  return { shard, reason: "INVALID_FIELD", message, details };
}

/** The refusal of a request that any other executor could serve. */
export function noShard(message: string, executor?: string): Refusal {
  return notReady(executor, NO_SHARD, message);
}

export function notReady(executor: string | undefined, shard: number, message: string): Refusal {
  return { shard, reason: "SHARDING_NOT_READY", message, details: executor === undefined ? {} : { executor } };
}

export function handingOff(shard: number, why: string): Refusal {
  const message = `shard ${shard} is being handed off: ${why}`;
  return { shard, reason: "HANDOFF_IN_PROGRESS", message, details: { shard: String(shard), why } };
}

/** Builds the refusal for `shard` from `location`, the holder's answer to where that shard is. */
export function located(executor: string, shard: number, location: Location): Refusal {
  const { reason, message } = location;
  const owner = ownerIn(location);

  if (reason === "WRONG_OWNER" && owner) {
    const details: Record<string, string> = { shard: String(shard), owner: owner.name, address: owner.address };
    if (location.owner?.id !== undefined) details.owner_id = location.owner.id;
    if (location.revision !== undefined) details.revision = String(location.revision);
    return { shard, reason, message, details, owner };
  }

  if (reason === "SHARDING_NOT_READY") return notReady(executor, shard, message);
  const why = message.replace(/^.*?: /, "");
  const details = { shard: String(shard), why, ...(location.parked && { parked: "true" }) };
  return { shard, reason, message, details };
}
