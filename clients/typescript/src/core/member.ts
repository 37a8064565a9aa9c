/**
 * The executor's side of the protocol with its holder, without I/O. `Link` drives it, or the testkit does.
 *
 * The executor sends a claim, which lists everything that it has. The holder answers with the shards that it should
 * have, and with how long that answer is valid. Each answer leads to the next claim, and so the lease is renewed.
 * docs/internals/holder.md describes the protocol.
 */

import { LeaseholdError } from "./errors.js";
import { Heartbeat } from "./heartbeat.js";
import { NOT_JOINED } from "./interface.js";
import { Reservations } from "./quotas.js";
import { Requests } from "./requests.js";
import { unscoped } from "./scope.js";
import { Stall } from "./stall.js";
import { ShardTable, type TableSetup } from "./table.js";
import { Deferred } from "./waiting.js";
import type { Answer, Claim, Hello, Incoming } from "./wire.js";

/** The most claims whose send times are kept while the holder does not answer. */
const MAX_UNANSWERED = 256;
/**
 * A claim lists every shard, so a large claim is expensive. It is therefore delayed by `shards / SHARDS_PER_MS`
 * milliseconds, to collect several changes in one claim.
 */
const SHARDS_PER_MS = 200;
/**
 * Replaces `SHARDS_PER_MS` for the claim that follows an answer. That delay must be shorter, because the holder is
 * waiting for the claim, and a drain cannot go on without it.
 */
const AWAITED_SHARDS_PER_MS = 4000;
const SEND_METRICS_MS = 500;

export interface MemberSetup<S, L> extends TableSetup<S, L> {
  readonly name: string;
  /** Whether `shard-manager up` or `dev` must admit this executor. It does so only once the service listens. */
  readonly hasUnit?: boolean;
}

export class Member<S, L> {
  readonly name: string;
  readonly table: ShardTable<S, L>;
  readonly stall: Stall;
  readonly heartbeat: Heartbeat;
  readonly requests = new Requests();
  readonly reservations: Reservations;
  /**
   * Fulfilled when the holder is ready for the first time. Under a unit (`shard-manager up` or `dev`), it is fulfilled
   * as soon as the lease is valid.
   */
  readonly joined = new Deferred();
  /** Fulfilled when the service asks to leave. */
  readonly leaveAsked = new Deferred();
  /**
   * Settles when the server has answered its last request. The holder is kept running until then, because those
   * requests may call objects.
   */
  lastRequests: Promise<unknown> | undefined;
  /** Fulfilled, with the error if there is one, when the membership has ended for good. */
  readonly ended = new Deferred<LeaseholdError | undefined>();
  /** The id by which gateways name this executor. */
  id: string = NOT_JOINED;
  proofKeys: readonly string[] | undefined;
  shardCount = 0;
  holderReady = false;
  settled = false;
  leaving = false;
  /** Why the service cannot serve, if it has said so. The executor gets no shards while this is set. */
  unfit: string | undefined;
  /** The metrics of objects that only this process knows, as OpenMetrics text. */
  metrics: () => string = () => "";
  #metricsAt = Number.NEGATIVE_INFINITY;
  readonly #hasUnit: boolean;
  /** The names of the declared kinds, by which a unit recognises the service, and the holder finds lost kinds. */
  #kinds: readonly string[] | undefined;
  /** The id of the holder that greeted last. */
  #holder: string | undefined;
  /** The number of the last answer that was applied. */
  #seen = 0;
  /** When each recent claim was sent. An answer is valid from the send time of its claim. */
  #sent: { line: number; at: number }[] = [];
  /** The send time of the last claim that the holder has answered. */
  #renewedAt = Number.NEGATIVE_INFINITY;
  #claimDue = false;
  #over = false;

  constructor(setup: MemberSetup<S, L>) {
    this.name = setup.name;
    this.#hasUnit = setup.hasUnit ?? false;
    this.stall = new Stall(setup.clock, () => this.expire());
    this.heartbeat = new Heartbeat(setup.clock, this.stall, () => unscoped(() => this.claim()));
    this.table = new ShardTable(setup, this.stall, this.heartbeat, () => this.claimSoon());
    this.reservations = new Reservations(this.requests, () => this.table.valid);
  }

  /** Takes a line of the holder, other than an error that closes the connection. */
  receive(message: Incoming): void {
    if (message.type === "hello") this.#greet(message);
    else if (message.type === "shards") this.#apply(message);
    else this.requests.receive(message);
  }

  /**
   * Acts on the lease's deadline, if the clock has passed it.
   *
   * All reserved slots of concurrency quotas are then lost. Every shard is lost too, unless this process was stalled:
   * in that case the holder is first asked which shards it may keep.
   */
  expire(): void {
    const { table, stall } = this;
    if (table.valid || table.validUntil === Number.NEGATIVE_INFINITY || stall.asking) return;

    if (table.assignments.size > 0 && this.requests.connected && stall.mayAsk(this.#renewedAt)) {
      stall.begin(() => {
        table.logger.warn(
          "leasehold: the lease has ended: the event loop was blocked, and then the holder did not answer",
        );
        this.#loseShards();
      });
      table.loseAll((assignment) => assignment.mayResume);
      this.claimSoon(AWAITED_SHARDS_PER_MS);
    } else {
      table.loseAll();
    }
    this.reservations.loseSlots();
  }

  claimSoon(shardsPerMs = SHARDS_PER_MS): void {
    if (this.#claimDue || this.#over) return;
    this.#claimDue = true;
    const delayMs = Math.floor(this.table.size / shardsPerMs);
    if (delayMs === 0) setImmediate(() => this.claim());
    else setTimeout(() => this.claim(), delayMs);
  }

  /** Sends a claim with the executor's whole state. Returns whether it was sent. */
  claim(): boolean {
    this.#claimDue = false;
    if (this.#over || !this.requests.connected) return false;

    const claim: Claim = {
      type: "claim",
      seen: this.#seen,
      ...unscoped(() => this.table.holdings()),
      reservations: this.reservations.open(),
      kinds: this.#kinds,
      metrics: this.#dueMetrics(),
      unfit: this.unfit,
      leave: this.leaving || undefined,
      resume: this.stall.asking || undefined,
    };

    const at = this.table.clock();
    const line = this.requests.send(claim);
    if (line !== undefined && this.#sent.length < MAX_UNANSWERED) this.#sent.push({ line, at });
    return line !== undefined;
  }

  /**
   * The metrics for the next claim, if they are due. The holder keeps them, so a scrape never waits for this process.
   */
  #dueMetrics(): string | undefined {
    const { table } = this;
    if (!this.#hasUnit || table.clock() < this.#metricsAt + SEND_METRICS_MS) return undefined;
    this.#metricsAt = table.clock();
    const name = "leasehold_executor_unflushed_handovers";
    return `${this.metrics()}# TYPE ${name} counter\n${name}_total ${table.unflushed}\n`;
  }

  addKind(name: string): void {
    this.#kinds = [...(this.#kinds ?? []), name];
    if (this.requests.connected) this.claimSoon();
  }

  leave(): void {
    this.leaving = true;
    this.leaveAsked.resolve();
    this.claimSoon();
  }

  /** Ends the membership. The remaining shards are lost, and `ended` is fulfilled once they are all released. */
  async end(error?: LeaseholdError): Promise<void> {
    if (this.#over) return;
    this.#loseShards();
    this.reservations.loseAll();
    this.#over = true;
    await Promise.all([...this.table.assignments.values()].map(({ finished }) => finished.promise));
    this.ended.resolve(error);
  }

  #loseShards(): void {
    this.table.loseAll();
    this.stall.end();
    this.heartbeat.endWait();
  }

  #greet({ holder, grace_ms: graceMs }: Hello): void {
    // A new holder knows nothing of the shards and reservations that the earlier one granted.
    if (holder !== this.#holder) {
      this.#loseShards();
      this.table.forgetSets();
      this.reservations.loseAll();
      this.#holder = holder;
      this.#seen = 0;
      this.#sent = [];
    }
    this.table.graceMs = graceMs;
    this.claim();
  }

  #apply(answer: Answer): void {
    if (this.#over || answer.answer <= this.#seen) return;

    // If the answered claim's send time was not kept, use that of an earlier claim. This only shortens the lease.
    const sent = this.#sent.findLast(({ line }) => line <= answer.to);
    if (!sent) throw new LeaseholdError("BAD_LINE", `the holder answered line ${answer.to}, which is no open claim`);
    this.#sent = this.#sent.filter(({ line }) => line >= sent.line);

    // If the lease ran out before this answer was read, the answer must not extend it. After a stall, only the shards
    // that the answer lists in `resumed` are kept.
    this.expire();
    if (this.stall.asking && !this.#resume(answer, sent.at)) return;

    this.#renewedAt = sent.at;
    this.#seen = answer.answer;
    this.shardCount ||= answer.shard_count ?? 0;
    this.id = answer.member ?? NOT_JOINED;
    // A holder that has not joined knows no keys yet, so those of its predecessor stay.
    if (answer.member) this.proofKeys = answer.proof_keys;
    this.holderReady = answer.ready ?? false;
    this.settled ||= answer.settled ?? false;

    this.heartbeat.onRenewal(sent.at, answer.valid_ms);
    this.table.apply(answer, sent.at);
    this.reservations.lose(answer.lost_reservations ?? []);

    if ((this.holderReady || this.#hasUnit) && this.table.valid) this.joined.resolve();
    this.claimSoon(AWAITED_SHARDS_PER_MS);
  }

  /**
   * Applies the holder's decision after a stall: the shards that it does not resume are lost. Returns `false` if the
   * executor must wait for another answer.
   */
  #resume(answer: Answer, sentAt: number): boolean {
    // An answer without `resumed` was sent before the holder saw the request to resume.
    if (!answer.resumed && !answer.left) return false;

    const { table } = this;
    const resumed = new Set(answer.resumed);
    table.loseAll((assignment) => assignment.mayResume && resumed.has(assignment.shard));

    const goingOn = [...table.assignments.values()].filter(({ mayResume }) => mayResume).length;
    if (goingOn > 0 && table.clock() >= sentAt + answer.valid_ms) {
      // A further stall has outlasted this answer too, so ask again.
      this.claimSoon();
      return false;
    }

    table.logger.warn(`leasehold: the event loop was blocked past the lease's deadline; ${goingOn} shards go on`);
    this.stall.end();
    return true;
  }
}
