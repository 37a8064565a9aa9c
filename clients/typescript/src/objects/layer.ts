/**
 * The objects of one executor, as the rest of the package sees them. An executor without a store has no such layer.
 *
 * It builds the parts that own and call objects, and passes each line from the holder to the part that handles it.
 */

import { describe, LeaseholdError } from "../core/errors.js";
import type { Membership } from "../core/interface.js";
import type { Watch } from "../core/watch/watch.js";
import type { Hello } from "../core/wire.js";
import { Caller } from "./caller/caller.js";
import type { Endpoint } from "./channel.js";
import type { KindOptions } from "./definitions/api.js";
import { KindDefinition, type TaskFunction } from "./definitions/definition.js";
import { OutcomeUnknown } from "./errors.js";
import { Alarms } from "./owner/alarms.js";
import type { Cache } from "./owner/cache.js";
import { type ObjectsSetup, OwnerContext } from "./owner/context.js";
import { LocalKind } from "./owner/local.js";
import { LocalCalls } from "./owner/local-calls.js";
import { LongTurns } from "./owner/long-turns.js";
import type { Metrics } from "./owner/metrics.js";
import { onPeek } from "./owner/peeks.js";
import { RunIntake } from "./owner/run-intake.js";
import type { Scheduler } from "./owner/scheduler.js";
import type { Stopwatches } from "./owner/stopwatches.js";
import { Tables } from "./owner/tables.js";
import { Tasks } from "./owner/tasks.js";
import type { Store, Write } from "./store.js";
import type { Incoming } from "./wire.js";

export class ObjectsLayer implements Endpoint {
  readonly store: Store;
  readonly cache: Cache;
  readonly metrics: Metrics;
  readonly scheduler: Scheduler;
  readonly stopwatches: Stopwatches;
  readonly localCalls: LocalCalls;
  /** Whether a `Kind` is bound, through which the service may call methods. */
  makesCalls = false;
  readonly #context: OwnerContext;
  readonly #alarms: Alarms;
  readonly #runs: RunIntake;
  readonly #tasks: Tasks;
  readonly #tables: Tables;
  readonly #longTurns: LongTurns;
  readonly #caller: Caller;
  readonly #kinds = new Set<string>();
  readonly #onDeclared: (kind: string) => void;
  /** The number of the holder's latest order to drop the cache that has been carried out. */
  #dropped = 0;

  constructor(membership: Membership, watch: Watch, setup: ObjectsSetup, onDeclared: (kind: string) => void) {
    const context = new OwnerContext(membership, watch, setup);
    this.store = context.store;
    this.cache = context.cache;
    this.metrics = context.metrics;
    this.scheduler = context.scheduler;
    this.stopwatches = context.stopwatches;
    this.#context = context;
    this.#onDeclared = onDeclared;
    this.#alarms = new Alarms(context);
    this.#runs = new RunIntake(context);
    this.localCalls = new LocalCalls(context, this.#runs);
    this.#tasks = new Tasks(context);
    this.#tables = new Tables(context);
    this.#longTurns = new LongTurns(context);
    this.#caller = new Caller(context.store, context.pacer, this.localCalls);
  }

  declare<T>(kind: string, options: KindOptions<T>): LocalKind<T> {
    return this.#declare(new KindDefinition(kind, options) as KindDefinition) as LocalKind<T>;
  }

  #declare(definition: KindDefinition): LocalKind<unknown> {
    const { name: kind, options } = definition;
    if (this.#kinds.has(kind)) {
      throw new LeaseholdError("INVALID_OPTION", `kind: "${kind}" is declared already; keep the first call's result`);
    }
    this.#tables.checkSupport(definition.tables.line);

    this.#kinds.add(kind);
    this.#onDeclared(kind);

    const local = new LocalKind(this.#context, definition);
    // The holder must know a kind's tables before any other line of that kind.
    this.#tables.serve(local);
    if (options.onAlarm) this.#alarms.subscribe(kind, options.onAlarm.bind(options), options.maxAlarms);
    this.#runs.serve(definition, local);
    return local;
  }

  /** Runs the kind's methods and tasks here, and sends this process's calls for it. */
  bind(definition: KindDefinition): void {
    const local = this.#declare(definition);
    this.makesCalls = true;
    const serveTask = (task: TaskFunction): void => this.#tasks.serve(task, local);
    definition.bind({ caller: this.#caller, encoding: local.encoding, local, serveTask });
  }

  /** Passes another process's request to the holder, and returns the HTTP response. */
  async serve(proof: string, body: string): Promise<{ status: number; body: string }> {
    try {
      return await this.store.ask({ type: "serve", proof, body });
    } catch (error) {
      return { status: error instanceof OutcomeUnknown ? 504 : 503, body: describe(error) };
    }
  }

  checkGreeting(greeting: Hello): void {
    this.#tables.checkGreeting(greeting);
    this.localCalls.areTaken = () => greeting.features?.includes("local_calls") ?? false;
  }

  connect(write: Write, { isTestkit = false } = {}): void {
    // A new holder numbers its orders to drop the cache from the start.
    this.#dropped = 0;
    this.#context.holds.replace([]);
    this.store.connect(write);
    this.#tables.onConnected();
    this.#alarms.onConnected();
    this.#tasks.onConnected();
    this.localCalls.onConnected();

    // The testkit shows no reports, and a test with fake timers should not find these running.
    if (isTestkit) return;
    this.#longTurns.start();
    this.#context.figures.start();
  }

  disconnect(): void {
    this.store.disconnect();
    this.#longTurns.stop();
    this.#context.figures.stop();
    this.#runs.onDisconnected();
    this.#tasks.onDisconnected();
    this.#tables.onDisconnected();
    this.stopwatches.forgetAll();
  }

  /** Closes the layer for good. No further connection will follow. */
  close(): void {
    this.store.close();
    this.disconnect();
  }

  /**
   * Drops the cache if a renewal of the lease names an order to drop it that has not been carried out yet.
   *
   * After a stall, the renewal may be read before the `drop_cache` line on the other connection. No stale row must be
   * served between the two.
   */
  catchUpWith(drop: number): void {
    if (drop > this.#dropped) this.#dropCache(drop);
  }

  #dropCache(drop: number): void {
    this.#dropped = drop;
    this.cache.dropRows();
  }

  receive(line: Exclude<Incoming, Hello>): void {
    switch (line.type) {
      case "run":
        this.#runs.onRun(line);
        break;
      case "operation":
        this.#runs.onOperation(line);
        break;
      case "peek":
        onPeek(this.#context, line);
        break;
      case "derive":
        this.#tables.onDerive(line);
        break;
      case "withdraw":
        this.#runs.onWithdraw(line.run);
        break;
      case "unsettled":
        this.localCalls.onUnsettled(line);
        break;
      case "attempt":
        this.#tasks.onAttempt(line);
        break;
      case "stop_attempt":
        this.#tasks.onStop(line);
        break;
      case "alarm":
        this.#alarms.onDue(line);
        break;
      case "held":
        this.#context.holds.replace(line.work);
        break;
      case "drop_cache":
        this.#dropCache(line.drop);
        this.store.tell({ type: "cache_dropped", drop: line.drop });
        break;
      default:
        this.store.receive(line);
    }
  }
}
