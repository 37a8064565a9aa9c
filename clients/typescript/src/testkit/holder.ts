/** The testkit's end of the connection for objects. It answers the holder's lines from memory. */

import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import type { LeaseholdError } from "../core/errors.js";
import type { HeldShard } from "../core/interface.js";
import { unscoped } from "../core/scope.js";
import { Changes } from "../core/waiting.js";
import type { Failure } from "../core/wire.js";
import type { ObjectsLayer } from "../objects/layer.js";
import type { Address, Answer, Call, Commit, LocalQuestion, Outgoing, Reading } from "../objects/wire.js";
import { Calls, type CallsSetup, TRY_AGAIN_MS, unreachable } from "./calls.js";
import { idOf, TestDatabase } from "./database.js";
import { Outbox } from "./outbox.js";
import { answerReading } from "./reads.js";
import { Runner } from "./runner.js";

export class TestHolder {
  readonly database = new TestDatabase();
  /** For each of the next commits that end as unknown, whether it lands. */
  readonly failures: boolean[] = [];
  readonly #objects: ObjectsLayer;
  readonly #heldFor: (key: string) => HeldShard | undefined;
  readonly #runner: Runner;
  readonly #calls: Calls;
  readonly #outbox: Outbox;
  /** The kinds that have a callback, and the keys whose alarm is unanswered. */
  readonly #kinds = new Map<string, { max: number; running: Set<string> }>();
  /** The reads that wait for a change, by their line. */
  readonly #longPolls = new Map<number, Reading>();
  readonly #done = new Changes();
  #isWaking = false;

  constructor(objects: ObjectsLayer, setup: Pick<CallsSetup, "heldFor" | "logger" | "strictIdempotency">) {
    const { heldFor, logger } = setup;
    const { database } = this;
    const runner = new Runner(objects);
    const onDone = (): void => {
      this.#done.notify();
      this.wake();
    };
    this.#objects = objects;
    this.#heldFor = heldFor;
    this.#runner = runner;
    this.#calls = new Calls({ ...setup, database, runner, isClosed: () => objects.store.closed });
    this.#outbox = new Outbox({ database, runner, heldFor, logger, onDone });
    const write = (line: Outgoing): boolean => {
      unscoped(() => setImmediate(() => this.#receive(line)));
      if (line.type === "alarms") this.#kinds.set(line.kind, { max: line.max, running: new Set() });
      return true;
    };
    objects.connect(write, ["entries", "calls", "messages", "follow"]);
  }

  /** A row or a shard has changed, so a message may be due, or a long poll over. */
  wake(): void {
    if (this.#isWaking) return;
    this.#isWaking = true;
    setImmediate(() => {
      this.#isWaking = false;
      if (this.#objects.store.closed) return;
      this.#outbox.startDue();
      for (const [to, line] of this.#longPolls) if (this.#heldFor(line.key)) this.#answerReading(line, to);
    });
  }

  /** Moves the clock from one due time to the next, so that each sees its own. It stops at a message that fails. */
  async advance(ms: number, timeoutMs: number, withAlarms: boolean): Promise<void> {
    const { database } = this;
    const target = database.now + ms;
    // The lines that the test has just caused come first.
    await nextIteration();
    for (const deadline = performance.now() + timeoutMs; performance.now() < deadline; ) {
      const next = Math.min(this.#outbox.startDue(), withAlarms ? this.#startDueAlarms() : target);
      const hasAlarms = withAlarms && [...this.#kinds.values()].some(({ running }) => running.size > 0);
      if (hasAlarms || this.#outbox.running > 0) {
        await this.#done.next(100);
        continue;
      }
      const failure = this.#outbox.takeFailure();
      if (failure) throw failure;
      if (database.now >= target) return this.#objects.cache.trim();
      database.now = Math.min(next, target);
    }
    const what = this.#outbox.running > 0 || !withAlarms ? "messages: a method" : "alarms: onAlarm";
    throw new Error(`gave up waiting for the ${what} does not return, or keeps setting something that is due`);
  }

  /** Returns the failure of a message that no step has thrown. */
  close(): LeaseholdError | undefined {
    this.#objects.close();
    return this.#outbox.takeFailure();
  }

  /** Returns when the next alarm is due after now. */
  #startDueAlarms(): number {
    let next = Number.POSITIVE_INFINITY;
    for (const { kind, key, alarm, retry } of this.database.rows()) {
      const subscribed = this.#kinds.get(kind);
      if (alarm === undefined || !subscribed || subscribed.running.has(key)) continue;
      const held = this.#heldFor(key);
      if (!held?.admits) continue;
      const at = Math.max(alarm, retry?.at ?? 0);
      if (at > this.database.now) next = Math.min(next, at);
      else if (subscribed.running.size < subscribed.max) {
        subscribed.running.add(key);
        this.#objects.receive({ type: "alarm", kind, key, epoch: held.offered, alarm });
      }
    }
    return next;
  }

  #receive(line: Outgoing): void {
    const to = line.line;
    if (line.type === "alarms" || line.type === "cache_dropped" || line.type === "long_turns" || line.type === "peeked")
      return;
    if (line.type === "alarm_done") this.#onAlarmDone(line);
    else if (line.type === "ran") this.#runner.onRan(line.run, line);
    else if (line.type === "abandon") this.#longPolls.delete(line.request);
    else if (line.type === "call") void this.#call(line, to);
    // The pretend cluster has no other process, and no secret that one could prove.
    else if (line.type === "serve") this.#objects.receive({ type: "served", to, status: 403, body: "" });
    else if ("epoch" in line) this.#objects.receive(this.#answer(line, to));
    else void this.#read(line, to);
  }

  #onAlarmDone(line: Address & { failed?: true }): void {
    const row = this.database.row(line);
    if (row) row.retry = line.failed && this.database.retryAfter(row.retry);
    this.#kinds.get(line.kind)?.running.delete(line.key);
    this.#done.notify();
  }

  async #call(line: Call, to: number): Promise<void> {
    const verdict = await this.#calls.call(line);
    if (this.#objects.store.closed) return;
    if ("outcome" in verdict) this.#objects.receive({ type: "outcome", to, outcome: verdict.outcome });
    else this.#objects.receive({ type: "error", to, code: verdict.code, message: verdict.message });
  }

  async #read(line: Reading, to: number): Promise<void> {
    const deadline = performance.now() + line.timeout_ms;
    this.#longPolls.set(to, line);
    // A long poll waits for its shard as for a change, so that it keeps no test alive.
    if (!this.#heldFor(line.key) && ("seen" in line || "wait" in line)) return;
    while (this.#longPolls.has(to) && !this.#objects.store.closed) {
      if (this.#heldFor(line.key)) return this.#answerReading(line, to);
      if (performance.now() < deadline) await sleep(TRY_AGAIN_MS);
      else this.#endReading({ type: "error", to, ...unreachable(line.key) }, to);
    }
  }

  #answerReading(line: Reading, to: number): void {
    const answer = answerReading(line, this.database.row(line), to);
    if (answer) this.#endReading(answer, to);
  }

  #endReading(answer: Answer | Failure, to: number): void {
    this.#longPolls.delete(to);
    this.#objects.receive(answer);
  }

  #answer(line: LocalQuestion, to: number): Answer | Failure {
    const held = this.#heldFor(line.key);
    if (held?.offered !== line.epoch || held.over.aborted) {
      return { type: "error", to, code: "TURN_CANCELLED", message: `the lease of epoch ${line.epoch} is over` };
    }
    if (line.type === "commit") return this.#commit(line, to);
    if (line.type === "result") {
      return { type: "result", to, result: this.database.result(idOf(line, line.idempotency_key)) };
    }
    const row = this.database.row(line);
    if (line.type === "entries") return { type: "entries", to, entries: row?.entries.select(line) ?? [] };
    const logs = row && Object.fromEntries(row.entries.logs);
    return { type: "object", to, version: row?.version ?? 0, ...row?.state, alarm: row?.alarm, logs };
  }

  #commit(line: Commit, to: number): Answer | Failure {
    const fail = (code: string, message: string): Failure => ({ type: "error", to, code, message });
    const version = this.database.row(line)?.version ?? 0;
    if (line.version !== version) return fail("VERSION_CONFLICT", `the row has version ${version}`);
    if (line.runs?.some(({ run }) => !this.#runner.job(run)?.isWanted())) {
      return fail("TURN_CANCELLED", "its timer was cancelled");
    }
    const full = this.#outbox.overflowOf(line);
    if (full) return fail("BACKLOG_FULL", `too many messages wait for ${full.kind} ${JSON.stringify(full.key)}`);
    if (this.failures.length === 0) return { type: "committed", to, version: this.#apply(line) };
    if (this.failures.shift()) this.#apply(line);
    return fail("OUTCOME_UNKNOWN", "the test has failed this commit");
  }

  /** Returns the new version. */
  #apply(line: Commit): number {
    for (const { run, outcome } of line.runs ?? []) this.#runner.job(run)?.onCommitted(outcome);
    this.#outbox.apply(line);
    this.wake();
    return this.database.apply(line);
  }
}
