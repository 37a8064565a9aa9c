/**
 * The table of this executor's assignments.
 *
 * Each answer of the holder lists the shards that the executor should own, and those that are leaving. The table
 * compares these lists with its assignments, and begins the loads, hand-overs and losses that follow. It also builds
 * the list of shards for each claim, which is the executor's regular report to its holder.
 */

import { inspect } from "node:util";
import { Assignment, type Past, type Table } from "./assignment.js";
import type { Clock } from "./clock.js";
import { checkCount, isLoss } from "./errors.js";
import type { HeartbeatWait, StallWait } from "./interface.js";
import { Preparing } from "./preparing.js";
import type { Callbacks, Logger } from "./service.js";
import { ShardNumbers } from "./shard-numbers.js";
import { Changes } from "./waiting.js";
import { type Answer, type Holdings, MAX_U32 } from "./wire.js";

const SAMPLE_EVERY_MS = 1000;
/** The most characters of all reasons for refusals in one claim, so that the claim fits into a line. */
const MAX_REASONS_LENGTH = 500_000;
/**
 * The most loads and hand-overs that begin in one turn of the event loop. Thousands at once would delay the next claim
 * and its answer until the lease has ended.
 */
const BATCH_SHARDS = 128;

export interface TableSetup<S, L> {
  readonly handler: Callbacks<S, L>;
  /** `false` if the service has no handler, and `handler` is one that does nothing. */
  readonly hasHandler: boolean;
  readonly logger: Logger;
  readonly clock: Clock;
  /** Makes the handle that the service gets for an assignment. */
  newLease(assignment: Assignment<S, L>): L;
}

export class ShardTable<S, L> implements Table<S, L> {
  readonly handler: Callbacks<S, L>;
  readonly hasHandler: boolean;
  readonly logger: Logger;
  readonly clock: Clock;
  readonly stall: StallWait;
  readonly heartbeat: HeartbeatWait;
  /** The assignments that are not yet released. */
  readonly assignments = new Map<number, Assignment<S, L>>();
  /** The shards that may have changed since the last claim. The next claim updates only these. */
  readonly unclaimed = new Set<number>();
  /** The lease's deadline, on `clock`. */
  validUntil = Number.NEGATIVE_INFINITY;
  graceMs = 0;
  /** The id of this executor's registration, which the service stores with each epoch. */
  writer = "";
  /** How many writes to storage have failed in a row. */
  failedWrites = 0;
  /** How many hand-overs have ended without their flush. */
  unflushed = 0;
  readonly #newLease: TableSetup<S, L>["newLease"];
  readonly #claimSoon: () => void;
  readonly #preparing: Preparing<S, L>;
  readonly #past = new Map<number, Past>();
  readonly #changes = new Map<number, Changes>();
  /** The lists of the last answer: the epoch of each owned shard, and the time that is left for each leaving one. */
  #sets: Pick<Answer, "own" | "leaving"> = {};
  /** How many shards the last answer listed. */
  #listed = 0;
  #batchDue: NodeJS.Immediate | undefined;
  readonly #numbers = { have: new ShardNumbers(), calls: new ShardNumbers(), load: new ShardNumbers() };
  #sampledAt = Number.NEGATIVE_INFINITY;

  constructor(setup: TableSetup<S, L>, stall: StallWait, heartbeat: HeartbeatWait, claimSoon: () => void) {
    this.handler = setup.handler;
    this.hasHandler = setup.hasHandler;
    this.logger = setup.logger;
    this.clock = setup.clock;
    this.stall = stall;
    this.heartbeat = heartbeat;
    this.#newLease = setup.newLease;
    this.#claimSoon = claimSoon;
    this.#preparing = new Preparing(setup.handler, setup.logger, (shard) => this.changed(shard));
  }

  get valid(): boolean {
    return this.clock() < this.validUntil;
  }

  /** How many shards a claim or its answer lists. */
  get size(): number {
    return Math.max(this.assignments.size, this.#listed);
  }

  newLease(assignment: Assignment<S, L>): L {
    return this.#newLease(assignment);
  }

  /** Applies an answer to the line that was sent at `sentAt`. */
  apply(answer: Answer, sentAt: number): void {
    const { own = {}, leaving = {}, why = {} } = answer;
    this.#sets = { own, leaving };
    const owned = Object.values(own).length;
    this.#listed = owned + Object.keys(leaving).length;
    this.writer = answer.writer ?? this.writer;
    this.validUntil = sentAt + answer.valid_ms;

    const { valid } = this;
    // Compare each assignment with the answer. Most are unchanged.
    let ownedAndAssigned = 0;
    this.assignments.forEach((assignment, shard) => {
      const epoch = own[shard];
      const leftMs = leaving[shard];
      if (epoch !== undefined) ownedAndAssigned++;
      if (valid && assignment.admits && epoch === assignment.offered && leftMs === undefined) return;
      const cause = why[shard];
      this.unclaimed.add(shard);
      if (leftMs !== undefined) assignment.revoke(sentAt + leftMs);
      else if (epoch === undefined) assignment.end(isLoss(cause) ? cause : "LEASE_ENDED");
      else if (BigInt(epoch) !== assignment.epoch) assignment.end(isLoss(cause) ? cause : "EPOCH_CHANGED");
      else assignment.check();
    });

    // The offers are the owned shards that have no assignment yet. Usually there are none, and the search is skipped.
    const offers = ownedAndAssigned === owned ? [] : shardsIn(own).filter((shard) => !this.assignments.has(shard));
    const going = shardsIn(leaving);
    for (const shard of [...offers, ...going]) this.unclaimed.add(shard);

    clearImmediate(this.#batchDue);
    this.#beginBatch(this.#steps(going, offers));
    this.#preparing.follow(valid ? (answer.prepare ?? []) : [], (shard) => valid && shard in own);
  }

  /** Ends the lease. Every shard is lost, including those being handed over, unless `keeps` says otherwise. */
  loseAll(keeps: (assignment: Assignment<S, L>) => boolean = () => false): void {
    const { validUntil } = this;
    // Mark the lease as over before any assignment ends, because the listeners of a loss may check the lease.
    this.validUntil = Number.NEGATIVE_INFINITY;
    for (const assignment of this.assignments.values()) {
      if (keeps(assignment)) continue;
      assignment.end(assignment.deadline <= Math.min(validUntil, this.clock()) ? "GRACE_OVER" : "LEASE_ENDED");
    }
    this.#preparing.follow([]);
  }

  /** Forgets what an earlier holder listed. */
  forgetSets(): void {
    this.#sets = {};
  }

  release(shard: number): void {
    this.assignments.delete(shard);
    this.#assign(shard);
    this.changed(shard);
  }

  changed(shard: number): void {
    this.unclaimed.add(shard);
    this.#changes.get(shard)?.notify();
    this.#claimSoon();
  }

  /** Waits until `shard` changes here, for `ms` at most. */
  nextChange(shard: number, ms: number): Promise<void> {
    const changes = this.#changes.get(shard) ?? new Changes();
    this.#changes.set(shard, changes);
    return changes.next(ms);
  }

  /** Builds the part of the next claim that is about shards. */
  holdings(): Holdings {
    this.#sampleLoad();
    const holdings: Holdings = {
      ...this.#numbers,
      loading: [],
      refuse: {},
      fenced: {},
      prepared: [],
      prepare_failed: {},
      failed_writes: Math.min(this.failedWrites, MAX_U32),
    };

    for (const shard of this.unclaimed) {
      const assignment = this.assignments.get(shard);
      holdings.have.set(shard, assignment?.epoch);
      holdings.calls.set(shard, assignment?.cost || undefined);
      if (!assignment?.admits) holdings.load.set(shard, undefined);
      // A shard stays in `unclaimed` while it is loading, or is reported as refused or fenced. Each claim must repeat
      // those facts.
      const hasObjection = this.#reportObjection(shard, holdings);
      if (assignment && !assignment.loaded) holdings.loading.push(shard);
      else if (!hasObjection) this.unclaimed.delete(shard);
    }
    this.#preparing.report(holdings);
    return holdings;
  }

  /**
   * Begins the hand-overs and loads that the last answer asks for. It yields after each, so that they can run in
   * batches.
   */
  *#steps(going: number[], offers: number[]): Generator<void> {
    for (const shard of going) {
      const hasBegun = this.assignments.get(shard)?.beginHandOver();
      if (hasBegun) yield;
    }
    for (const shard of offers) {
      const hasBegun = this.#assign(shard);
      if (hasBegun) yield;
    }
  }

  #beginBatch(steps: Generator<void>): void {
    for (let count = 0; count < BATCH_SHARDS; count++) {
      const step = steps.next();
      if (step.done) return;
    }
    this.#batchDue = setImmediate(() => {
      this.#beginBatch(steps);
      this.#claimSoon();
    });
  }

  /**
   * Starts an assignment if `shard` is offered under a new epoch, and its last assignment has been released. Returns
   * whether it did.
   */
  #assign(shard: number): boolean {
    const offered = this.#sets.own?.[shard];
    if (offered === undefined || this.assignments.has(shard) || !this.valid) return false;
    if (BigInt(offered) <= (this.#past.get(shard)?.floor ?? -1n)) return false;

    const assignment = new Assignment(this, shard, offered, this.#preparing.take(shard));
    this.assignments.set(shard, assignment);
    this.unclaimed.add(shard);
    this.#past.set(shard, assignment.past);
    return true;
  }

  /**
   * Reports the shard as refused or fenced in the claim, and returns whether it did.
   *
   * That is needed while the holder still lists a shard that this executor cannot serve: the executor has refused it,
   * has lost it, or must not load it under the offered epoch.
   */
  #reportObjection(shard: number, holdings: Holdings): boolean {
    const { own = {}, leaving = {} } = this.#sets;
    const past = this.#past.get(shard);
    if (!past || !(shard in own || shard in leaving)) return false;

    const { floor, lost, refusal } = past;
    const offered = own[shard] === undefined ? undefined : BigInt(own[shard]);

    if (refusal && (offered ?? refusal.epoch) === refusal.epoch) {
      const why = refusal.why.slice(0, Math.ceil(MAX_REASONS_LENGTH / this.#listed));
      holdings.refuse[shard] = { epoch: refusal.epoch, why };
      return true;
    }

    const isEpochUsed = offered !== undefined && offered <= floor && !this.assignments.has(shard);
    if (lost || isEpochUsed) {
      holdings.fenced[shard] = floor;
      return true;
    }
    return false;
  }

  #sampleLoad(): void {
    if (!this.handler.load || this.clock() < this.#sampledAt + SAMPLE_EVERY_MS) return;
    this.#sampledAt = this.clock();

    for (const [shard, assignment] of this.assignments) {
      if (!assignment.loaded || !assignment.admits || !this.valid) continue;
      try {
        const load = this.handler.load(assignment.loaded.state);
        checkCount("its result", load, MAX_U32);
        this.#numbers.load.set(shard, load);
      } catch (error) {
        this.#numbers.load.set(shard, undefined);
        this.logger.error(`leasehold: ${assignment}: load failed: ${inspect(error)}`);
      }
    }
  }
}

function shardsIn(set: object): number[] {
  return Object.keys(set).map(Number);
}
