/** The service's handle to its shards. */

import type { Admission } from "./core/admission.js";
import { describe, LeaseholdError } from "./core/errors.js";
import type { Member } from "./core/member.js";
import type { Quotas } from "./core/quotas.js";
import { type Owner, ownerIn } from "./core/refusal.js";
import { holding } from "./core/scope.js";
import type { Awaitable } from "./core/service.js";
import { Deferred } from "./core/waiting.js";
import type { Lease } from "./handler.js";
import type { Served } from "./http/middleware.js";
import type { KindOptions, Objects } from "./objects/definitions/api.js";
import type { ObjectsLayer } from "./objects/layer.js";
import { type Closable, runUntilSignal } from "./stopping.js";

/** The line of the holder's metrics that counts hand-overs without a flush. */
const UNFLUSHED = /^(leasehold_executor_unflushed_handovers_total(?:\{.*\})?) \d+$/m;

/** One admitted call. A hand-over waits for it; a loss does not. */
export interface Entry<State> {
  /** What `onAssigned` or `onPromoted` returned. All calls on the shard share it. */
  readonly state: State;
  /** The lease under which the call was admitted. */
  readonly lease: Lease;
}

/** An entry that lasts until it is released, or leaves the scope of its `using`. */
export interface OpenEntry<State> extends Entry<State>, Disposable {
  /** Releasing twice is harmless. */
  release(): void;
}

/** The options of {@link Shards.enter}, `enterShard` and `acquire`. */
export interface EnterOptions {
  /** How long to wait while the shard is loading, moving or without an owner. Default: 0. */
  patienceMs?: number;
}

/** The shards of this executor, as `join` returns them. */
export class Shards<State = unknown> implements AsyncDisposable {
  readonly #member: Member<State, Lease>;
  readonly #admission: Admission<State, Lease>;
  readonly #objects: ObjectsLayer | undefined;
  #hasMiddleware = false;

  /** @internal */
  constructor(member: Member<State, Lease>, admission: Admission<State, Lease>, objects: ObjectsLayer | undefined) {
    this.#member = member;
    this.#admission = admission;
    this.#objects = objects;
  }

  /** @internal Notes that a middleware serves `shards`, and returns what it needs. */
  static addMiddleware<S>(shards: Shards<S>): Served<S, Lease> {
    shards.#hasMiddleware = true;
    return { membership: shards.#admission, calls: shards.#objects };
  }

  /**
   * Declares a kind of object: durable state for each key. `kind` has 1 to 128 letters, digits, `.`, `_` or `-`.
   * @throws LeaseholdError if `join` got no `store`, or the kind is declared already.
   */
  objects<T, Stored = unknown>(kind: string, options: KindOptions<T, Stored>): Objects<T> {
    if (this.#objects) return this.#objects.declare(kind, options);
    throw new LeaseholdError("INVALID_OPTION", 'store: objects need this option of join, such as "sqlite:objects.db"');
  }

  /**
   * Runs `work` as one call for `key`. If the shard is loaded here, this needs no I/O, and `work` starts at once.
   * @throws NotMine if the key's shard is not served here.
   */
  enter<T>(key: string, work: (entry: Entry<State>) => Awaitable<T>, options?: EnterOptions): Promise<T> {
    return this.#run(this.shardOf(key), work, options);
  }

  /** Like `enter`, by shard number. */
  enterShard<T>(shard: number, work: (entry: Entry<State>) => Awaitable<T>, options?: EnterOptions): Promise<T> {
    return this.#run(shard, work, options);
  }

  /**
   * Like `enter`, for a connection. Release the entry when `lease.ending` aborts. Otherwise the hand-over times out,
   * and the shard moves before it is flushed. `ending` may have aborted by the time you get the entry.
   */
  async acquire(key: string, options?: EnterOptions): Promise<OpenEntry<State>> {
    const shard = this.shardOf(key);
    return this.#admission.admit(shard) ?? this.#admission.admitLater(shard, options?.patienceMs);
  }

  /**
   * An unguessable, URL-safe key on a shard that admits calls here now, for a new room or session.
   * @throws NotMine if there is no such shard. A gateway then tries another executor.
   */
  newKey(): string {
    return this.#admission.newKey();
  }

  /** The leases of the shards that admit calls now, in shard order. */
  held(): Lease[] {
    const { assignments, valid } = this.#member.table;
    const leases = [...assignments.values()].filter(({ admits }) => admits && valid).map(({ lease }) => lease);
    return leases.sort((a, b) => a.shard - b.shard);
  }

  /** `xxh3_64(key) % shardCount`, of the key in UTF-8. It never changes. */
  shardOf(key: string): number {
    return this.#admission.shardOf(key);
  }

  /** How many shards the cluster has. */
  get shardCount(): number {
    return this.#member.shardCount;
  }

  /**
   * The owner of `key` in the holder's routing table, which may be stale. It may be this executor.
   * @throws LeaseholdError if the holder cannot be asked.
   */
  async ownerOf(key: string): Promise<Owner | undefined> {
    return ownerIn(await this.#member.requests.locate(this.shardOf(key)));
  }

  /** Reports that this executor cannot serve. It hands its shards over, and gets none until `fit` is called. */
  unfit(why: string): void {
    this.#setUnfit(describe(why));
  }

  /** Takes back `unfit`. */
  fit(): void {
    this.#setUnfit(undefined);
  }

  /** For a readiness probe: the lease is live, and the executor is neither unfit nor leaving. */
  get ready(): boolean {
    const { holderReady, table, unfit, leaving } = this.#member;
    return holderReady && table.valid && unfit === undefined && !leaving;
  }

  /**
   * Whether start-up is complete: no shard is loading, has failed to load, or is due to move here. A rollout waits for
   * this before it stops the next process. Once true, it stays true.
   */
  get settled(): boolean {
    return this.#member.settled;
  }

  /** The cluster's quotas. */
  get quotas(): Quotas {
    return this.#member.reservations;
  }

  /**
   * The metrics of the lease and of objects, in the OpenMetrics text format.
   * @throws LeaseholdError if the holder cannot be asked.
   */
  async metrics(): Promise<string> {
    const ofHolder = await this.#member.requests.metrics();
    const text = this.#objects?.metrics.addTo(ofHolder) ?? ofHolder;
    // Only this process knows whether a flush ended, so its count replaces the holder's.
    return text.replace(UNFLUSHED, (_, name) => `${name} ${this.#member.table.unflushed}`);
  }

  /**
   * Waits for SIGTERM or SIGINT, and then leaves the cluster while `server` keeps serving. After that, the server stays
   * open for one more second, to redirect callers to the new owners. Then it is closed.
   *
   * Requests that are still running get two seconds to finish. With a `ShardMiddleware`, they get the grace if that is
   * longer.
   * @param server The server to close. An executor without callers has none.
   * @throws LeaseholdError if the executor cannot stay in the cluster, even before a signal. The server is closed
   * first.
   */
  runUntilSignal(server?: Closable): Promise<void> {
    // The last requests may call objects, so the holder must stay until the server has closed.
    const served = new Deferred();
    if (server && this.#objects) this.#member.lastRequests = served.promise;

    // The middleware ends streams and WebSockets, so the requests that remain will finish, and are worth waiting for.
    const lastRequestsMs = (): number => (this.#hasMiddleware ? this.#admission.graceMs : 0);
    return runUntilSignal(this, lastRequestsMs, server).finally(() => served.resolve());
  }

  /**
   * Hands every shard over and leaves the cluster. Each shard is served until it is handed over, so keep your server
   * open.
   *
   * Running tasks get at most `graceMs + 1.5 * stopDrainMs` to finish. Those still running are then interrupted, and
   * start again elsewhere.
   * @throws LeaseholdError if the executor had to leave earlier, or could not hand over.
   */
  leave(): Promise<void> {
    this.#member.leave();
    return this.ended();
  }

  /**
   * Waits until the membership has ended for good.
   * @throws LeaseholdError unless it ended with an orderly `leave`.
   */
  async ended(): Promise<void> {
    const error = await this.#member.ended.promise;
    if (error) throw error;
  }

  /** Leaves the cluster at the end of an `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.leave();
  }

  #setUnfit(why: string | undefined): void {
    if (why !== this.#member.unfit) this.#member.claimSoon();
    this.#member.unfit = why;
  }

  async #run<T>(shard: number, work: (entry: Entry<State>) => Awaitable<T>, options?: EnterOptions): Promise<T> {
    const call = this.#admission.admit(shard) ?? (await this.#admission.admitLater(shard, options?.patienceMs));
    try {
      // `holding` slows every promise down. Only calls to objects need what it notes, so skip it if there can be none.
      return await (this.#objects?.makesCalls ? holding(() => work(call)) : work(call));
    } finally {
      call.release();
    }
  }
}
