/**
 * Decides whether a call may run on a shard of this executor.
 *
 * A call is admitted only while its shard is loaded and the lease is valid. Otherwise the caller may wait a little, and
 * then gets a refusal that says why, and names the owner if the holder knows one.
 */

import { randomBytes } from "node:crypto";
import type { Assignment } from "./assignment.js";
import { Call } from "./call.js";
import { checkPatience, type ErrorWithResponse, LeaseholdError } from "./errors.js";
import type { HeartbeatWait, HeldShard, Membership, OpenCall, StallWait } from "./interface.js";
import type { Member } from "./member.js";
import { handingOff, located, noShard, noSuchShard, notReady, type Refusal } from "./refusal.js";
import { currentScope, noteRefusal } from "./scope.js";
import type { Logger } from "./service.js";
import type { ShardTable } from "./table.js";

/** How often a waiting call asks the holder whether the shard has found another owner. */
const ASK_AGAIN_MS = 20;
/**
 * `newKey` tries at most this many keys for each shard of the cluster. Even if only one shard is served here, the
 * chance that all tries miss it is about e^-64.
 */
const TRIES_PER_SHARD = 64;

export interface AdmissionSetup {
  /** XXH3 of a key. */
  readonly hash: (key: string) => bigint;
  /** Makes the error that a refused caller gets. */
  readonly notMine: (refusal: Refusal) => ErrorWithResponse;
}

export class Admission<S, L> implements Membership<S, L> {
  readonly logger: Logger;
  readonly stall: StallWait;
  readonly heartbeat: HeartbeatWait;
  readonly #member: Member<S, L>;
  readonly #table: ShardTable<S, L>;
  readonly #hash: AdmissionSetup["hash"];
  readonly #notMine: AdmissionSetup["notMine"];

  constructor(member: Member<S, L>, { hash, notMine }: AdmissionSetup) {
    this.logger = member.table.logger;
    this.stall = member.stall;
    this.heartbeat = member.heartbeat;
    this.#member = member;
    this.#table = member.table;
    this.#hash = hash;
    this.#notMine = notMine;
  }

  get id(): string {
    return this.#member.id;
  }

  get proofKeys(): readonly string[] | undefined {
    return this.#member.proofKeys;
  }

  get graceMs(): number {
    return this.#table.graceMs;
  }

  shardOf(key: string): number {
    if (typeof key !== "string") throw new TypeError(`key: expected a string, got ${typeof key}`);
    return Number(this.#hash(key) % BigInt(this.#member.shardCount));
  }

  loaded(shard: number): HeldShard | undefined {
    const assignment = this.#table.assignments.get(shard);
    return assignment?.loaded && assignment;
  }

  admitting(shard: number): Assignment<S, L> | undefined {
    const table = this.#table;
    const assignment = table.assignments.get(shard);
    const scope = currentScope();
    if (!assignment?.loaded || scope?.barred) return undefined;

    if (assignment.admits) return table.valid ? assignment : undefined;

    // During a hand-over, only a request that is already inside the shard may enter it again.
    if (scope?.holds(assignment) && assignment.check()) return assignment;
    return undefined;
  }

  admitsAny(): boolean {
    for (const assignment of this.#table.assignments.values()) {
      if (assignment.admits) return this.#table.valid;
    }
    return false;
  }

  admit(shard: number): OpenCall<S, L> | undefined {
    const assignment = this.admitting(shard);
    if (!assignment?.loaded) return undefined;
    return new Call(assignment, assignment.loaded.state, assignment.lease, currentScope());
  }

  async admitLater(shard: number, patienceMs = 0): Promise<OpenCall<S, L>> {
    const { table, shardCount, stall } = this.#member;
    if (!Number.isInteger(shard) || shard < 0 || shard >= shardCount) {
      throw this.#notMine(noSuchShard(shard, shardCount));
    }
    checkPatience(patienceMs);

    const deadline = table.clock() + patienceMs;
    for (;;) {
      while (stall.mustWait()) await stall.decided;
      if (currentScope()?.barred) throw this.#notMine(noShard("this request has been refused already"));

      // The shard may finish loading while the holder is asked for its owner.
      const refusal = await this.#whyNotMine(shard);
      const loadedMeanwhile = this.admit(shard);
      if (loadedMeanwhile) return loadedMeanwhile;

      // Waiting is useless if the shard has another owner, or is parked (left without an owner until an operator
      // unparks it).
      const leftMs = deadline - table.clock();
      if (refusal.owner || "parked" in refusal.details || leftMs <= 0) throw this.#notedError(refusal);

      await table.nextChange(shard, Math.min(leftMs, ASK_AGAIN_MS));
      const call = this.admit(shard);
      if (call) return call;
    }
  }

  async refuse(shard: number): Promise<never> {
    throw this.#notedError(await this.#whyNotMine(shard));
  }

  nextChange(shard: number, ms: number): Promise<void> {
    return this.#table.nextChange(shard, ms);
  }

  /** Makes a random key whose shard admits calls here. Throws `NotMine` if there is no such shard. */
  newKey(): string {
    const { name, shardCount } = this.#member;
    const prefix = randomBytes(16).toString("hex");
    const tries = this.admitsAny() ? shardCount * TRIES_PER_SHARD : 0;

    for (let counter = 0; counter < tries; counter++) {
      const key = prefix + counter;
      const shard = this.shardOf(key);
      if (!this.#table.assignments.get(shard)?.admits) continue;
      currentScope()?.noteNewKey(shard);
      return key;
    }
    throw this.#notedError(noShard(`executor ${name} serves no shard now`, name));
  }

  async #whyNotMine(shard: number): Promise<Refusal> {
    const { name, requests, table } = this.#member;
    const assignment = table.assignments.get(shard);
    if (assignment && !assignment.over.aborted && table.valid) {
      return handingOff(shard, assignment.loaded ? "its next owner has not taken over yet" : "it is loading here");
    }

    try {
      return located(name, shard, await requests.locate(shard));
    } catch (error) {
      if (!(error instanceof LeaseholdError)) throw error;
      return notReady(name, shard, error.message);
    }
  }

  /** Makes the error for `refusal`, and notes it in the current scope. */
  #notedError(refusal: Refusal): ErrorWithResponse {
    const error = this.#notMine(refusal);
    noteRefusal(error);
    return error;
  }
}
