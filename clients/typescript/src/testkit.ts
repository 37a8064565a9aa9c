/**
 * Tests a service without a manager or a database. The testkit plays the manager, and the rest is the production code.
 * For objects it starts `shard-executor`, which keeps them in memory.
 */

/// <reference lib="esnext.disposable" preserve="true" />

import { randomUUID } from "node:crypto";
import { assemble } from "./assemble.js";
import { bootClock } from "./core/clock.js";
import { checkCount, type LeaseOver, type Outcome } from "./core/errors.js";
import { replaceLongIntegers } from "./core/long-integers.js";
import type { Member } from "./core/member.js";
import type { Awaitable, Logger } from "./core/service.js";
import { Changes } from "./core/waiting.js";
import type { Answer, Claim, Location, Outgoing, WireInteger } from "./core/wire.js";
import type { Handler, Lease } from "./handler.js";
import { installAdvice, nameThisPackage, packagedBinary, thisRelease } from "./installed.js";
import { checkKey, checkOptionNames, checkStrict } from "./objects/checks.js";
import type { CacheOptions } from "./objects/definitions/api.js";
import { type AnyKind, definitionsIn, Kind } from "./objects/definitions/kind.js";
import type { ObjectsLayer } from "./objects/layer.js";
import type { LiveObjects, LiveSocket } from "./objects/live/api.js";
import { checkCacheOptions, checkHandler, type JoinOptions } from "./options.js";
import { pretending } from "./pretending.js";
import type { Shards } from "./shards.js";
import { MemoryClient, type TestClient } from "./testkit/client.js";
import { refuseFakes } from "./testkit/fakes.js";
import { TestHolder } from "./testkit/holder.js";
import type { KeptMessage } from "./testkit/protocol.js";
import { type TestQuota, TestQuotas } from "./testkit/quotas.js";
import { rowsIn, type SqlValue, sqlCommand } from "./testkit/sql.js";

export type { KeptMessage, SqlValue, TestClient, TestQuota };

/** Longer than any test, so that nothing needs to be renewed. */
const VALID_MS = 86_400_000;
const OTHER_ID = "00000000-0000-4000-8000-000000000001";
const METRICS = `# TYPE leasehold_executor_unflushed_handovers counter
leasehold_executor_unflushed_handovers_total 0
# EOF
`;

/** The options of {@link TestShards}. */
export interface TestOptions extends CacheOptions {
  /** The kinds whose methods, messages, timers and tasks run here. */
  kinds?: readonly AnyKind[];
  /** Statements in SQLite's dialect that create the service's own tables. They run before anything else. */
  ddl?: string;
  /** How long a hand-over waits for calls, tasks and `onRevoked`. Default: 10,000. */
  graceMs?: number;
  /** How long a step may take beyond the grace before it throws, and a client may wait. Default: 60,000. */
  timeoutMs?: number;
  /** Where the package reports problems. Default: `console`. */
  logger?: Logger;
  /** Can only be `true`, as in `join`. */
  strict?: boolean;
  /** Can only be `true`, as in `join`. */
  strictIdempotency?: boolean;
}

/** The options of {@link TestShards.advance} and {@link TestShards.deliver}. */
export interface StepOptions {
  /**
   * Whether to wait for the functions of tasks. Turn it off while the test keeps one waiting, or to let it time out.
   * Default: `true`.
   */
  waitForTasks?: boolean;
}

/**
 * An executor named `test` in a pretend cluster. Shards that it gives up go to `other` at `other.invalid:1`. The test
 * drives the cluster by calling methods of this class, which are called steps. An impossible step throws, such as
 * revoking a shard that was never assigned. Objects are stored in memory, and survive moves. A call for a shard that is
 * not assigned waits for it.
 */
export class TestShards<State = undefined> {
  /** The handle for the code under test. */
  readonly shards: Shards<State>;
  readonly #member: Member<State, Lease>;
  readonly #quotas: TestQuotas;
  readonly #holder: TestHolder;
  readonly #graceMs: number;
  readonly #timeoutMs: number;
  readonly #claimed = new Changes();
  /** The latest lease of each shard that was ever assigned. */
  readonly #leases = new Map<number, Lease>();
  readonly #givenBack = new Map<Lease, string>();
  /** The highest epoch of each shard that the executor has reported as fenced. */
  readonly #floors = new Map<number, bigint>();
  /** The shards that the next answer lists as owned, with their epochs, and as leaving, with their time. */
  readonly #sets = { own: {} as Record<number, WireInteger>, leaving: {} as Record<number, number> };
  /** The shards that the executor is told to prepare. */
  readonly #coming = new Set<number>();
  /** The executor's latest claim: its report of the shards that it has. */
  #claim!: Claim & { line: number };
  #answers = 0;
  #writer = randomUUID();
  #sleptMs = 0;
  #frozen = false;

  /**
   * @param handler The handler under test. Objects need none.
   * @param shardCount How many shards the cluster has.
   * @throws LeaseholdError if there are `kinds`, and no `shard-executor` of this package's release. It is found as in
   * `join`. Without `kinds`, the first use of an object throws this.
   */
  constructor(handler?: Handler<State>, shardCount = 16, options: TestOptions = {}) {
    const { graceMs = 10_000, timeoutMs = 60_000, logger = console, ddl } = options;
    checkStrict({ strict: options.strict, strictIdempotency: options.strictIdempotency });
    if (ddl !== undefined && typeof ddl !== "string") throw new TypeError("ddl: expected a string of SQL");
    checkHandler(handler);
    checkCacheOptions(options);
    if (!Number.isInteger(shardCount) || shardCount < 1 || shardCount > 65_536) {
      throw new RangeError(`shardCount: ${shardCount} is not accepted; expected 1 to 65536`);
    }
    refuseFakes();

    const now = (): number => this.#holder.link.nowMs;
    const objects = { ...options, wallClock: now, steadyClock: now };
    const clock = (): number => bootClock() + this.#sleptMs;
    const parts = assemble({ name: "test", handler, logger, clock, objects, kinds: definitionsIn(options.kinds) });
    const { member, shards } = parts;

    // The holder compares only the three numbers.
    const release = thisRelease()?.match(/^[\d.]+/)?.[0];
    this.#holder = new TestHolder({
      installation: { packagedBinary, installAdvice, nameThisPackage },
      objects: parts.objects as ObjectsLayer,
      logger,
      options: { release, shard_count: shardCount, grace_ms: Math.ceil(graceMs), exact_time: true },
      unreleased: member.table.assignments,
      isFrozen: () => this.#frozen,
      onReleased: () => this.#claimed.notify(),
    });
    if (options.kinds?.length) this.#holder.link.open();
    if (ddl !== undefined) this.#holder.link.request({ command: sqlCommand(ddl, []) });
    this.#member = member;
    this.#graceMs = graceMs;
    this.#timeoutMs = timeoutMs;
    this.#quotas = new TestQuotas(bootClock, (reply) => member.receive(reply));
    this.shards = shards;

    member.shardCount = shardCount;
    member.stall.holderAnswers = false;
    member.requests.connect((line) => this.#receive(line));
    member.receive({ type: "hello", holder: "test", grace_ms: graceMs });
    this.#answer();

    // A failure that no step has thrown becomes the error of `leave`.
    member.leaveAsked.promise
      .then(() => this.#leave())
      .then(
        () => member.end(this.#holder.close()),
        (error) => member.end(this.#holder.close() ?? error),
      );
  }

  /**
   * Assigns `shard`, and waits until it is loaded. Its epochs are 1, 3, 5 and so on, and above what `Fenced` reported.
   * @throws LeaseOver if the handler refused the shard or lost it while loading.
   */
  async assign(shard: number): Promise<Lease> {
    const earlier = this.#leases.get(shard);
    this.#checkAssignable(shard);
    if (earlier) await this.revoke(shard);

    // The pretend other executor has had the epoch after the earlier one.
    const othersEpoch = (earlier?.epoch ?? -1n) + 1n;
    const floor = this.#floors.get(shard) ?? 0n;
    const highestUsed = othersEpoch > floor ? othersEpoch : floor;
    // The epoch must have the type that it gets in the holder's lines.
    this.#sets.own[shard] = JSON.parse(replaceLongIntegers(String(highestUsed + 1n), JSON.stringify));
    this.#coming.delete(shard);
    this.#answer();

    const assignment = this.#member.table.assignments.get(shard);
    if (!assignment) throw new Error(`shard ${shard} cannot be assigned: the process is frozen or has left`);
    const { lease } = assignment;
    this.#leases.set(shard, lease);
    this.#holder.follow(assignment);

    await this.#until(`shard ${shard} to load`, () => assignment.admits || lease.ending.aborted);
    if (assignment.loaded) return lease;
    await this.revoke(shard);
    throw lease.over.reason;
  }

  /** Assigns every shard that is not served here yet. */
  async assignAll(): Promise<void> {
    const held = new Set(this.shards.held().map(({ shard }) => shard));
    for (let shard = 0; shard < this.shards.shardCount; shard++) if (!held.has(shard)) await this.assign(shard);
  }

  /** Hands `shard` over in an orderly way, and waits until it is released. Returns how its lease ended. */
  async revoke(shard: number): Promise<Outcome> {
    const lease = this.#lease(shard);
    if (shard in this.#sets.own) this.#sets.leaving[shard] = this.#graceMs;
    delete this.#sets.own[shard];
    this.#answer();

    const { assignments } = this.#member.table;
    const isReleased = (): boolean => !assignments.has(shard) && !this.#holder.holds(shard);
    await this.#until(`shard ${shard} to be released`, () => this.#leases.get(shard) !== lease || isReleased());
    if (this.#leases.get(shard) === lease) delete this.#sets.leaving[shard];
    return (lease.over.reason as LeaseOver).why;
  }

  /** Takes `shard` away without warning. Waits for `onLost` and running calls, for at most the grace. */
  async lose(shard: number): Promise<void> {
    delete this.#sets.own[shard];
    delete this.#sets.leaving[shard];
    await this.revoke(shard);
  }

  /** Waits until the code under test has given `shard` back, or one of its tasks has failed. Returns the reason. */
  async givenBack(shard: number): Promise<string> {
    const lease = this.#lease(shard);
    await this.#until(`shard ${shard} to be given back`, () => lease.ending.aborted);
    const outcome = await this.revoke(shard);
    const why = this.#givenBack.get(lease);
    if (why === undefined) throw new Error(`shard ${shard} was not given back: ${outcome}`);
    return why;
  }

  /** Runs `onPrepare`, and throws if that fails. The next `assign` passes the prepared state to `onPromoted`. */
  async prepare(shard: number): Promise<void> {
    this.#checkAssignable(shard);
    if (this.#leases.has(shard)) await this.revoke(shard);
    this.callOff(shard);
    this.#coming.add(shard);
    this.#answer();

    const isPrepared = (): boolean => this.#claim.prepared.includes(shard);
    const hasFailed = (): boolean => shard in this.#claim.prepare_failed || !this.#coming.has(shard);
    await this.#until(`shard ${shard} to be prepared`, () => isPrepared() || hasFailed());
    // In this error, "cold" means that the shard was assigned before its preparation had finished.
    if (!isPrepared()) throw new Error(this.#claim.prepare_failed[shard] ?? "the move was called off, or went on cold");
  }

  /** Calls the move of `shard` off: its preparation, or its prepared state, is dropped. */
  callOff(shard: number): void {
    this.#coming.delete(shard);
    this.#answer();
  }

  /**
   * Acts as if the process had just woken from a pause longer than its lease. Nothing is admitted; no callback has run.
   */
  freeze(): void {
    this.#frozen = true;
    this.#sleptMs += VALID_MS;
    this.#holder.report();
  }

  /** Ends a `freeze`: every shard and every reserved slot of a quota is lost, and the executor is a new writer. */
  async thaw(): Promise<void> {
    this.#frozen = false;
    this.#writer = randomUUID();
    this.#coming.clear();
    this.#answer();
    await Promise.all([...this.#leases.keys()].map((shard) => this.lose(shard)));
  }

  /**
   * Moves the clock of objects, which otherwise stands still, and returns when the due messages, timers, tasks and
   * alarms of the assigned shards have run. So `advance(0)` waits for the alarms that are due now. The timeouts of tasks
   * use this clock, and leases use real time.
   * @throws LeaseholdError as `deliver` does. The clock then stays at the time of that failure.
   */
  async advance(ms: number, options: StepOptions = {}): Promise<void> {
    checkCount("ms", ms);
    await this.#step(ms, options);
  }

  /**
   * Waits until the due messages and tasks of the assigned shards have run, and those that they cause. They also run
   * without this.
   * @throws LeaseholdError if a message or a timer has failed, or if a task without `onFailure` has failed its last
   * try. If no step has thrown such a failure, `shards.leave` throws it.
   */
  deliver(options: StepOptions = {}): Promise<void> {
    return this.#step(undefined, options);
  }

  async #step(ms: number | undefined, options: StepOptions): Promise<void> {
    checkOptionNames(options, ["waitForTasks"]);
    const { waitForTasks = true } = options;
    if (typeof waitForTasks !== "boolean") throw new TypeError("waitForTasks: expected true or false");
    await this.#holder.advance(ms, { waitForTasks, timeoutMs: this.#graceMs + this.#timeoutMs });
  }

  /**
   * The messages and timers that were rejected in the last 30 days, the oldest first. A cluster would keep them for an
   * operator. They do not fail the test.
   */
  keptMessages(): KeptMessage[] {
    return this.#holder.keptMessages();
  }

  /**
   * Runs SQL on the testkit's SQLite database, and returns the rows. Booleans come back as 0 and 1, and arrays and
   * objects as JSON text. `Row` is not checked.
   * @param text One statement, with a `?` for each parameter. Without parameters, it may be several.
   * @param parameters Values like the fields of a table's row.
   * @throws LeaseholdError if the database refuses the statement.
   */
  sql<Row = Record<string, SqlValue>>(text: string, ...parameters: unknown[]): Row[] {
    if (typeof text !== "string") throw new TypeError("text: expected a string of SQL");
    const command = sqlCommand(text, parameters);

    // Send the waiting lines in a request of their own, so that their answers are not lost if the statement fails.
    const { link } = this.#holder;
    link.exchange();
    return rowsIn(link.request({ command })) as Row[];
  }

  /**
   * Interrupts the running task attempts of an object, as stopping the process would. Their signals abort, and the
   * tasks begin again at once. This does not count against `tries`. Returns how many attempts there were.
   */
  async interruptTasks(kind: AnyKind, key: string): Promise<number> {
    if (!(kind instanceof Kind)) throw new TypeError("kind: expected a Kind");
    return this.#holder.interrupt(kind.name, checkKey("key", key));
  }

  /**
   * Makes the next commit of an object end as `OutcomeUnknown`.
   * @param options.stored Whether the commit is stored despite the error.
   */
  failNextCommit(options: { stored: boolean }): void {
    if (typeof options?.stored !== "boolean") throw new TypeError("stored: expected true or false");
    this.#holder.link.exchange({ type: "fail_next_commit", stored: options.stored });
  }

  /**
   * Connects a client to the live object of `key`, as `live.accept` does with a socket. It does not wait for the load.
   * The timers of live objects run on real time.
   */
  connect<Model, Value>(
    live: LiveObjects<Model, Value>,
    key: string,
    ...value: undefined extends Value ? [(Value | PromiseLike<Value>)?] : [Value | PromiseLike<Value>]
  ): TestClient {
    if (typeof live?.accept !== "function") throw new TypeError("live: expected what kind.live returns");
    refuseFakes();
    const accept = (socket: LiveSocket) => (live as LiveObjects<Model>).accept(key, socket, value[0]);
    return new MemoryClient(accept, this.#timeoutMs);
  }

  /** Defines or changes a quota. */
  defineQuota(name: string, quota: TestQuota): void {
    this.#quotas.define(name, quota);
  }

  /** The calls and costs of the shard's current assignment. */
  loadOf(shard: number): number {
    return this.#member.table.assignments.get(shard)?.cost ?? 0;
  }

  /** What the code under test gave to `unfit`. The testkit moves no shard because of it. */
  get unfitReason(): string | undefined {
    return this.#member.unfit;
  }

  async #leave(): Promise<void> {
    try {
      await this.#holder.deliverLast();
    } finally {
      await Promise.all([...this.#leases.keys()].map((shard) => this.revoke(shard)));
    }
  }

  #lease(shard: number): Lease {
    const lease = this.#leases.get(shard);
    if (!lease) throw new Error(`shard ${shard} was never assigned`);
    return lease;
  }

  #checkAssignable(shard: number): void {
    checkCount("shard", shard, this.shards.shardCount - 1);
    if (this.#leases.get(shard)?.ending.aborted === false) throw new Error(`shard ${shard} is assigned already`);
  }

  /** Waits until the executor's claim shows that it has applied every answer so far, and `isDone` is true. */
  async #until(what: string, isDone: () => boolean): Promise<void> {
    refuseFakes();
    const answers = this.#answers;
    const deadline = bootClock() + this.#graceMs + this.#timeoutMs;
    while (this.#claim.seen < answers || !isDone()) {
      if (bootClock() >= deadline) throw new Error(`gave up waiting for ${what}`);
      await this.#claimed.next(100);
    }
  }

  /** Makes the executor send a claim, and answers it with all shards that it should have now. */
  #answer(): void {
    if (this.#frozen) return;
    const hasClaimed = this.#member.claim();
    if (!hasClaimed) return;

    const answer: Answer = {
      type: "shards",
      answer: ++this.#answers,
      to: this.#claim.line,
      valid_ms: VALID_MS,
      shard_count: this.shards.shardCount,
      member: this.#writer,
      writer: this.#writer,
      ...structuredClone(this.#sets),
      prepare: [...this.#coming],
      ready: true,
      settled: true,
    };
    this.#member.receive(answer);
    this.#holder.report();
  }

  #receive(line: Outgoing): boolean {
    if (line.type === "claim") {
      this.#note(line);
    } else if (line.type === "settle") {
      this.#quotas.settle(line.reservation, line.used);
    } else {
      // Answer later, because the sender begins to wait for the answer only after this returns.
      queueMicrotask(() => {
        if (line.type === "reserve") this.#quotas.reserve(line);
        else if (line.type === "locate") this.#member.receive(this.#locate(line.shard, line.line));
        else this.#member.receive({ type: "metrics", to: line.line, text: METRICS });
      });
    }
    return true;
  }

  #note(claim: Claim & { line: number }): void {
    this.#claim = claim;
    for (const [shard, floor] of Object.entries(claim.fenced)) this.#floors.set(Number(shard), floor);
    for (const [shard, { why }] of Object.entries(claim.refuse)) this.#givenBack.set(this.#lease(Number(shard)), why);
    this.#holder.report();
    this.#claimed.notify();
  }

  #locate(shard: number, to: number): Location {
    const at = (reason: string, message: string): Location => ({ type: "location", to, reason, message });
    const lease = this.#leases.get(shard);
    if (this.#frozen) return at("SHARDING_NOT_READY", "executor test holds no live lease");
    if (!lease) return at("SHARD_UNASSIGNED", `shard ${shard} has no owner: the test has not assigned it`);

    const moving = at("HANDOFF_IN_PROGRESS", `shard ${shard} is being handed off: the test has not moved it yet`);
    const owner = (name: string, epoch: bigint) => ({ name, address: `${name}.invalid:1`, epoch: String(epoch) });
    if (shard in this.#sets.own) return { ...moving, owner: owner("test", lease.epoch) };
    if (shard in this.#sets.leaving) return moving;

    const other = { id: OTHER_ID, ...owner("other", lease.epoch + 1n) };
    const message = `shard ${shard} is owned by other at epoch ${other.epoch}; send the call to ${other.address}`;
    return { ...at("WRONG_OWNER", message), owner: other, revision: this.#answers };
  }
}

/** What {@link withoutManager} returns. */
export interface TestApplication<App> {
  /** The pretend cluster that the application has joined. */
  readonly test: TestShards<unknown>;
  /** What `start` returned. */
  readonly app: App;
}

/**
 * Tests a whole application unchanged. While `start` runs, `join` or `connect` gets a pretend cluster with every shard
 * loaded.
 *
 * ```ts
 * const { test, app } = await withoutManager(() => import("../server.js"));
 * ```
 * @param start Starts the application. It must join or connect once before it returns.
 * @param options.shardCount How many shards the cluster has. Default: the option of `join`, or 16.
 * @param options.ddl Creates the service's own tables, as in {@link TestOptions}.
 */
export async function withoutManager<App>(
  start: () => Awaitable<App>,
  options: { shardCount?: number; ddl?: string } = {},
): Promise<TestApplication<App>> {
  if (pretending.join) throw new Error("withoutManager is starting another application; await that first");

  let joined: { test: TestShards<unknown>; loaded: Promise<void> } | undefined;
  pretending.join = async <State>(given: JoinOptions<State>): Promise<Shards<State>> => {
    if (joined) throw new Error("the application joins twice, and withoutManager has one pretend executor");
    const shardCount = options.shardCount ?? given.shardCount;
    const test = new TestShards(given.handler, shardCount, { ...given, ddl: options.ddl });
    joined = { test, loaded: test.assignAll() };
    await joined.loaded;
    return test.shards;
  };

  try {
    const app = await start();
    if (!joined) {
      throw new Error("the application has not called join or connect; a module runs only at its first import");
    }
    await joined.loaded;
    return { test: joined.test, app };
  } finally {
    pretending.join = undefined;
  }
}
