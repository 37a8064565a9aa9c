/** The assignments of one process. It applies the holder's sets, and says what to claim. */

import { inspect } from "node:util";
import { Assignment, type Past } from "./assignment.js";
import type { Clock } from "./clock.js";
import { checkCount, isLoss } from "./errors.js";
import type { Handler, Logger } from "./handler.js";
import { MAX_U32 } from "./lease.js";
import type { Member, Setup } from "./member.js";
import { Preparing } from "./preparing.js";
import { Changes } from "./waiting.js";
import type { Answer, Holdings } from "./wire.js";

const SAMPLE_EVERY_MS = 1000;
/** The length of all reasons for refusals in one claim, so that it fits a line. */
const MAX_REASONS_LENGTH = 500_000;
/**
 * The most loads and hand-overs that begin in one turn of the event loop. Thousands at once would delay the next claim
 * and its answer until the lease has ended.
 */
const BATCH_SHARDS = 128;

export class Host<S> {
  readonly member: Member<S>;
  readonly handler: Handler<S>;
  readonly logger: Logger;
  readonly clock: Clock;
  /** The assignments that are not yet released. */
  readonly assignments = new Map<number, Assignment<S>>();
  validUntil = Number.NEGATIVE_INFINITY;
  graceMs = 0;
  writer = "";
  failedWrites = 0;
  unflushed = 0;
  readonly #preparing = new Preparing(this);
  readonly #past = new Map<number, Past>();
  readonly #changes = new Map<number, Changes>();
  #sets: Pick<Answer, "own" | "leaving"> = {};
  #listed = 0;
  #batchDue: NodeJS.Immediate | undefined;
  #sample: { at: number; load: Holdings["load"] } = { at: Number.NEGATIVE_INFINITY, load: {} };

  constructor(member: Member<S>, setup: Setup<S>) {
    this.member = member;
    this.handler = setup.handler;
    this.logger = setup.logger;
    this.clock = setup.clock;
  }

  get valid(): boolean {
    return this.clock() < this.validUntil;
  }

  /** How many shards a claim or its answer lists. */
  get size(): number {
    return Math.max(this.assignments.size, this.#listed);
  }

  /** Applies an answer to the line that was sent at `sentAt`. */
  apply(answer: Answer, sentAt: number): void {
    const { own = {}, leaving = {}, why = {} } = answer;
    this.#sets = { own, leaving };
    this.#listed = Object.keys(own).length + Object.keys(leaving).length;
    this.writer = answer.writer ?? this.writer;
    this.validUntil = sentAt + answer.valid_ms;
    for (const [shard, assignment] of this.assignments) {
      const [epoch, leftMs, cause] = [own[shard], leaving[shard], why[shard]];
      if (leftMs !== undefined) assignment.revoke(sentAt + leftMs);
      else if (epoch === undefined) assignment.end(isLoss(cause) ? cause : "LEASE_ENDED");
      else if (BigInt(epoch) !== assignment.lease.epoch) assignment.end(isLoss(cause) ? cause : "EPOCH_CHANGED");
      else assignment.check();
    }
    clearImmediate(this.#batchDue);
    this.#beginBatch(this.#steps());
    const { valid } = this;
    this.#preparing.follow(valid ? (answer.prepare ?? []) : [], (shard) => valid && shard in own);
  }

  /** Every shard is lost, including those being handed over. */
  loseAll(): void {
    for (const assignment of this.assignments.values()) if (assignment.check()) assignment.end("LEASE_ENDED");
    this.validUntil = Number.NEGATIVE_INFINITY;
    this.#preparing.follow([]);
  }

  /** Forgets what an earlier holder listed. */
  forgetSets(): void {
    this.#sets = {};
  }

  release({ lease: { shard } }: Assignment<S>): void {
    this.assignments.delete(shard);
    this.#assign(shard);
    this.changed(shard);
  }

  changed(shard: number): void {
    this.#changes.get(shard)?.notify();
    this.member.claimSoon();
  }

  /** Waits until `shard` changes here, for `ms` at most. */
  nextChange(shard: number, ms: number): Promise<void> {
    const changes = this.#changes.get(shard) ?? new Changes();
    this.#changes.set(shard, changes);
    return changes.next(ms);
  }

  holdings(): Holdings {
    const holdings: Holdings = {
      have: {},
      loading: [],
      refuse: {},
      fenced: {},
      prepared: [],
      prepare_failed: {},
      calls: {},
      load: this.#load(),
      failed_writes: Math.min(this.failedWrites, MAX_U32),
    };
    for (const [shard, { lease, loaded, cost }] of this.assignments) {
      holdings.have[shard] = lease.epoch;
      if (!loaded) holdings.loading.push(shard);
      if (cost > 0) holdings.calls[shard] = cost;
    }
    this.#reportObjections(holdings);
    this.#preparing.report(holdings);
    return holdings;
  }

  /** Begins the hand-overs and loads that the last answer asks for, and pauses after each. */
  *#steps(): Generator<void> {
    const { own = {}, leaving = {} } = this.#sets;
    for (const shard of Object.keys(leaving)) if (this.assignments.get(Number(shard))?.beginHandOver()) yield;
    for (const shard of Object.keys(own)) if (this.#assign(Number(shard))) yield;
  }

  #beginBatch(steps: Generator<void>): void {
    for (let count = 0; count < BATCH_SHARDS; count++) if (steps.next().done) return;
    this.#batchDue = setImmediate(() => {
      this.#beginBatch(steps);
      this.member.claimSoon();
    });
  }

  /** Starts an assignment if the shard is offered above its floor, and its last one has finished. */
  #assign(shard: number): boolean {
    const offered = this.#sets.own?.[shard];
    if (offered === undefined || this.assignments.has(shard) || !this.valid) return false;
    const epoch = BigInt(offered);
    if (epoch <= (this.#past.get(shard)?.floor ?? -1n)) return false;
    const assignment = new Assignment(this, shard, epoch, this.#preparing.take(shard));
    this.assignments.set(shard, assignment);
    this.#past.set(shard, assignment.past);
    return true;
  }

  /** Adds the shards that the holder still lists, although they were refused or must not be loaded again. */
  #reportObjections(holdings: Holdings): void {
    const { own = {}, leaving = {} } = this.#sets;
    const listed = [...Object.keys(own), ...Object.keys(leaving)].map(Number);
    const maxLength = Math.ceil(MAX_REASONS_LENGTH / listed.length);
    for (const shard of listed) {
      const past = this.#past.get(shard);
      if (!past) continue;
      const { floor, lost, refusal } = past;
      const offered = own[shard] === undefined ? undefined : BigInt(own[shard]);
      if (refusal && (offered ?? refusal.epoch) === refusal.epoch) {
        holdings.refuse[shard] = { epoch: refusal.epoch, why: refusal.why.slice(0, maxLength) };
      } else if (lost || (offered !== undefined && offered <= floor && !this.assignments.has(shard))) {
        holdings.fenced[shard] = floor;
      }
    }
  }

  #load(): Holdings["load"] {
    if (!this.handler.load || this.clock() < this.#sample.at + SAMPLE_EVERY_MS) return this.#sample.load;
    this.#sample = { at: this.clock(), load: {} };
    for (const [shard, assignment] of this.assignments) {
      if (!assignment.loaded || !assignment.admits || !assignment.check()) continue;
      try {
        const load = this.handler.load(assignment.loaded.state);
        checkCount("its result", load, MAX_U32);
        this.#sample.load[shard] = load;
      } catch (error) {
        this.logger.error(`leasehold: ${assignment.lease}: load failed: ${inspect(error)}`);
      }
    }
    return this.#sample.load;
  }
}
