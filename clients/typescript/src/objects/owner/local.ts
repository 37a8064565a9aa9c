/**
 * The objects of one kind whose shards are served here. It implements `open`, `read` and `watch`.
 *
 * Each of these checks that the key's shard is served, and otherwise throws `NotMine`. That error promises that nothing
 * ran, so it is thrown only as long as the caller's block has not begun.
 */

import type { HeldShard, Membership, OpenCall, StallWait } from "../../core/interface.js";
import { blockAssignment, currentRole, currentScope, hasOwnRules, inBlock, noteCaller } from "../../core/scope.js";
import type { Awaitable } from "../../core/service.js";
import type { Code } from "../../core/watch/code.js";
import { checkKey, checkSignal, idempotencyKeyIn } from "../checks.js";
import type { Objects, OpenOptions, Turn, WatchOptions } from "../definitions/api.js";
import type { KindDefinition } from "../definitions/definition.js";
import type { KindTables } from "../definitions/table-definition.js";
import { hasCode, noted, ObjectError, OutcomeUnknown } from "../errors.js";
import { checkRepeat, requestLine } from "../idempotency.js";
import { decodeResult, type Encoded, Encoding, encodeResult, storedForm } from "../values/encoding.js";
import { Access } from "./access.js";
import { countError } from "./block-ends.js";
import type { OwnerContext } from "./context.js";
import { changeFor, Draft, type Effect } from "./draft.js";
import type { Tally } from "./figures.js";
import type { MethodRun } from "./method-run.js";
import type { TurnCounts } from "./metrics.js";
import type { CachedObject, Row } from "./object.js";
import { type View, watchStates } from "./watch.js";
import { type LogNumbers, Writes } from "./writes.js";

export const MAX_WAITING_TURNS = 1024;

export class LocalKind<T> implements Objects<T> {
  readonly context: OwnerContext;
  readonly encoding: Encoding<T>;
  readonly tables: KindTables;
  readonly turns: TurnCounts;
  readonly #blocks: Tally;
  readonly #membership: Membership;
  readonly #stall: StallWait;
  readonly #name: string;
  /** Whether setting an alarm gets a warning, as it does once for a kind without `onAlarm`. */
  #warnsOfAlarm: boolean;

  constructor(context: OwnerContext, { name, options, tables }: KindDefinition<T>) {
    this.context = context;
    this.#membership = context.membership;
    this.#stall = context.stall;
    this.#name = name;
    this.#warnsOfAlarm = options.onAlarm === undefined;
    this.encoding = new Encoding(options);
    this.encoding.sampleInitial();
    this.tables = tables;
    this.turns = context.metrics.addKind(name);
    this.#blocks = context.figures.addTally(name, "open");
  }

  async open<R>(key: string, block: (turn: Turn<T>) => Awaitable<R>, options?: OpenOptions): Promise<R> {
    // The operator's page leaves out a block of an alarm, because it shows the alarm itself.
    const tally = currentRole() === "alarm" ? undefined : this.#blocks;
    const code: Code = { kind: this.#name, key, name: "open", role: hasOwnRules() ? "background" : "open" };
    let access: Access | undefined;
    let call: OpenCall | undefined;
    let draft: Draft<T> | undefined;
    try {
      if (typeof block !== "function") throw new TypeError("block: expected a function");
      const idempotencyKey = idempotencyKeyIn(options);
      checkRepeat(idempotencyKey);

      while (this.#stall.mustWait()) await this.#stall.decided;
      access = this.#admitTurn(key) ?? (await this.#refuse(key));

      const { object, scope } = access;
      const turn = access.takeTurn();
      const row = turn instanceof Promise ? await turn : turn;

      // A request that has run before gets its stored result, and its block does not run again.
      const stored =
        idempotencyKey && (await access.wait(object.storedResult(idempotencyKey, requestLine(idempotencyKey))));
      const { heartbeat } = this.context;
      while (heartbeat.mustWait()) await heartbeat.answered;
      access.check();
      if (stored) return succeeded(tally, this.#repeat(access, stored) as R);
      if (code.role === "open") this.context.holds.check(object.address, "open");

      const begun = new Draft(access, this, row);
      draft = begun;
      // From here on the request has entered the shard, so no refusal may promise that nothing ran.
      const { held } = object.shard;
      call = held.enter(scope);
      access.until = "half the grace";
      const running = this.context.watch.run(code, () => inBlock(held, () => block(begun)));
      const value = running instanceof Promise ? await access.wait(running) : running;

      while (this.#stall.mustWait()) await this.#stall.decided;
      // The functions of derived tables run in `finish`, so the watch must be able to name them.
      const effect =
        this.tables.derived.length > 0 ? this.context.watch.run(code, () => begun.finish()) : begun.finish();
      return succeeded(tally, await this.#commit(access, row, effect, value, idempotencyKey));
    } catch (error) {
      this.turns[call ? "failed" : "refused"]++;
      if (tally) countError(tally, key, error);
      if (call || currentScope()?.entered) throw this.#noted(key, error);
      return this.#fail(key, error);
    } finally {
      draft?.close();
      call?.release();
      access?.end();
    }
  }

  async read(key: string): Promise<T> {
    try {
      while (this.#stall.mustWait()) await this.#stall.decided;
      const object = this.#find(key) ?? (await this.#refuse(key));
      const { held } = object.shard;

      let { row } = object;
      if (row && !object.isCommitting) object.touch();
      else row = await waitForRow(object);
      held.addCost(1);
      return object.decode(this.encoding, row.state);
    } catch (error) {
      return this.#fail(key, error);
    }
  }

  watch(key: string, options: WatchOptions = {}): AsyncGenerator<T, void, undefined> {
    const decode: View<T> = (object, row) => object.decode(this.encoding, row.state);
    return this.#watch(key, options, (object, row) => {
      if (!options.shared) return decode(object, row);
      object.shared ??= { state: decode(object, row) };
      return object.shared.state as T;
    });
  }

  watchEncoded(key: string, options: WatchOptions): AsyncGenerator<string | Uint8Array, void, undefined> {
    return this.#watch(key, options, (_, row) => storedForm(row.state ?? this.encoding.initial()));
  }

  async *#watch<V>(key: string, options: WatchOptions, view: View<V>): AsyncGenerator<V, void, undefined> {
    checkSignal(options);
    try {
      while (this.#stall.mustWait()) await this.#stall.decided;
      yield* watchStates(this.#find(key) ?? (await this.#refuse(key)), view, options.signal);
    } catch (error) {
      await this.#fail(key, error);
    }
  }

  now(): Date {
    return new Date(this.context.wallClock());
  }

  onAlarmSet(key: string): void {
    if (!this.#warnsOfAlarm) return;
    this.#warnsOfAlarm = false;
    const message = "a turn has set an alarm, but the kind has no onAlarm in this process, so it does not run here";
    this.context.logger.warn(`leasehold: ${this.#name} ${JSON.stringify(key)}: ${message}`);
  }

  /**
   * Adds the derived rows of `state` to the writes of the turn that stores it. `logs` are those before that turn.
   *
   * Each function gets the state decoded anew. So it sees what a later fill of its table will, and can change nothing.
   */
  withDerivedRows(
    writes: Writes | undefined,
    key: string,
    state: Encoded,
    logs: LogNumbers | undefined,
  ): Writes | undefined {
    const { derived } = this.tables;
    if (derived.length === 0) return writes;

    const all = writes ?? new Writes(logs);
    for (const table of derived) all.derive(table.name, table.rowsText(key, this.encoding.decode(state)));
    return all;
  }

  /** Admits a run of a method, and returns its access. It returns nothing if the shard is not served here. */
  admitRun(run: MethodRun): Access | undefined {
    const { key, epoch, holds } = run.line;
    const cached = this.context.cache.find(this.#name, key);
    const held = this.#membership.loaded(cached?.shard.held.shard ?? this.#membership.shardOf(key));
    if (held?.offered !== epoch || !held.check()) return undefined;

    // A shard that is being handed over still admits a caller that is itself inside a shard. It does so only while the
    // hand-over is waiting for other calls anyway. Without this, two requests could block each other's hand-overs.
    const isAdmittedWhileLeaving = holds && held.awaitsCalls && !held.stopTasks.aborted;
    if (!held.admits && !isAdmittedWhileLeaving) return undefined;

    const access = queueFor(cached ?? this.context.objectsOf(held).object(this.#name, key), run);
    if (holds) access.until = "half the grace";
    return access;
  }

  /**
   * Finds or adds the object of `key`, if its shard is served here. A running block may also read its own shard during
   * a hand-over.
   */
  #find(key: string): CachedObject | undefined {
    const membership = this.#membership;
    noteCaller();

    // The key of a cached object needs no check and no hashing again.
    const cached = this.context.cache.find(this.#name, key);
    if (!cached) checkKey("key", key);
    const shard = cached?.shard.held.shard ?? membership.shardOf(key);

    const held = membership.admitting(shard) ?? ifHeldByBlock(membership.loaded(shard));
    return held && (cached ?? this.context.objectsOf(held).object(this.#name, key));
  }

  #admitTurn(key: string): Access | undefined {
    if (blockAssignment()) {
      throw new ObjectError("NESTED_TURN", "open was called inside a turn; reach another key after the block");
    }
    const object = this.#find(key);
    return object && queueFor(object);
  }

  /** Returns the stored result of a request that has run before. The request counts as having entered the shard. */
  #repeat({ object, scope }: Access, stored: string): unknown {
    const result = decodeResult(stored);
    object.shard.held.enter(scope).release();
    this.turns.repeated++;
    return result;
  }

  async #commit<R>(access: Access, row: Row, effect: Effect, value: R, idempotencyKey: string | undefined): Promise<R> {
    const { object } = access;
    const { next, alarmAssigned } = effect;
    const change = changeFor(row, effect);
    if (idempotencyKey) {
      change.idempotency_key = idempotencyKey;
      change.request_line = requestLine(idempotencyKey);
      change.result = encodeResult(value);
    }

    const changes = Object.keys(change).length > 0;
    try {
      if (changes) await access.commit(change, next);
      else access.check();
    } catch (error) {
      if (error instanceof OutcomeUnknown) object.alarmAssigned ||= alarmAssigned;
      throw error;
    }

    object.alarmAssigned ||= alarmAssigned;
    object.observer?.onCommit(effect);
    this.turns[changes ? "committed" : "unchanged"]++;
    return change.result ? (decodeResult(change.result) as R) : value;
  }

  /**
   * Fails a call whose block has not run. If its shard has left, it throws `NotMine`, so it can be repeated elsewhere.
   */
  #fail(key: string, error: unknown): Promise<never> {
    return hasCode(error, "TURN_CANCELLED") ? this.#refuse(key) : Promise.reject(this.#noted(key, error));
  }

  #noted(key: string, error: unknown): unknown {
    if (!(error instanceof ObjectError)) return error;
    if (error.code === "INVALID_STATE") error.object ??= `${this.#name} ${JSON.stringify(key)}`;
    return noted(error);
  }

  #refuse(key: string): Promise<never> {
    return this.#membership.refuse(this.#membership.shardOf(key));
  }
}

/** Counts a block that has succeeded, and returns its `result`. */
function succeeded<R>(tally: Tally | undefined, result: R): R {
  if (tally) tally.succeeded++;
  return result;
}

/** Makes an access for a turn of `object`, or throws `OVERLOADED` if too many turns wait for it. */
export function queueFor(object: CachedObject, run?: MethodRun): Access {
  const queue = run?.job ? object.backlog : object.queue;
  if ((queue?.length ?? 0) <= MAX_WAITING_TURNS) return new Access(object, run);
  throw new ObjectError("OVERLOADED", `${MAX_WAITING_TURNS} turns wait for this key already`);
}

/** Returns `held` if the running code is inside a turn of that assignment, and its lease is valid. */
function ifHeldByBlock(held: HeldShard | undefined): HeldShard | undefined {
  return held && blockAssignment() === held && held.check() ? held : undefined;
}

/**
 * Waits for the commit that is under way now, and for no later one. Then it loads the row, unless that is in memory.
 */
async function waitForRow(object: CachedObject): Promise<Row> {
  const access = new Access(object);
  const { held } = object.shard;
  if (ifHeldByBlock(held) || access.scope?.holds(held)) access.until = "the lease's end";

  try {
    if (object.isCommitting) await access.wait(object.commitEnd());
    const row = object.row ?? (await access.wait(object.load()));
    access.check();
    return row;
  } finally {
    access.end();
  }
}
