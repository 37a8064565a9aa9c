/**
 * The testkit's fake holder for objects. It answers the executor's requests (the "lines" of the holder's protocol) from
 * a database in memory.
 *
 * Its clock stands still until the test moves it. Messages, tasks and alarms run when they are due on that clock.
 */

import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { LeaseholdError, TOO_LARGE_MARK } from "../core/errors.js";
import type { HeldShard } from "../core/interface.js";
import { unscoped } from "../core/scope.js";
import { Changes } from "../core/waiting.js";
import type { Failure } from "../core/wire.js";
import type { ObjectsLayer } from "../objects/layer.js";
import type {
  Answer,
  Commit,
  Emit,
  LocalQuestion,
  Outgoing,
  Reading,
  ResultQuestion,
  Verdict,
} from "../objects/wire.js";
import { Alarms } from "./alarms.js";
import { ATTEMPT_ENDED, Calls, TRY_AGAIN_MS, unreachable } from "./calls.js";
import { idOf, TestDatabase } from "./database.js";
import { type KeptMessage, Outbox } from "./outbox.js";
import { answerReading } from "./reads.js";
import { Runner } from "./runner.js";
import type { HolderOptions } from "./setup.js";
import { Tasks } from "./tasks.js";

/** Whether a step of the test waits for alarms and tasks, and for how long. It always waits for messages and timers. */
interface Patience {
  readonly alarms: boolean;
  readonly tasks: boolean;
  readonly timeoutMs: number;
}

export class TestHolder {
  readonly database = new TestDatabase();
  /**
   * The failures that the test has queued. Each entry makes one commit end with `OUTCOME_UNKNOWN`. If the entry is
   * `true`, that commit is stored anyway.
   */
  readonly failures: boolean[] = [];
  readonly tasks: Tasks;
  readonly #objects: ObjectsLayer;
  readonly #heldFor: (key: string) => HeldShard | undefined;
  readonly #runner: Runner;
  readonly #calls: Calls;
  readonly #outbox: Outbox;
  readonly #alarms: Alarms;
  readonly #exactTime: boolean;
  /** The reads that wait for a change, by the number of their request. */
  readonly #longPolls = new Map<number, Reading>();
  readonly #changed = new Changes();
  #isWaking = false;
  /** The first failure that no step of the test has thrown yet. */
  #failure: LeaseholdError | undefined;

  constructor(options: HolderOptions) {
    const { objects } = options;
    const fail = (why: string): void => {
      this.#failure ??= new LeaseholdError("FAILED", why);
    };
    const setup = { ...options, database: this.database, runner: new Runner(objects), wake: () => this.wake(), fail };

    this.#objects = objects;
    this.#heldFor = options.heldFor;
    this.#exactTime = options.exactTime;
    this.#runner = setup.runner;
    this.#calls = new Calls(setup);
    this.#outbox = new Outbox(setup);
    this.#alarms = new Alarms(setup);
    this.tasks = new Tasks(setup, this.#outbox, this.#calls);

    const write = (line: Outgoing): boolean => {
      unscoped(() => setImmediate(() => (line.type === "emit" ? this.#emit(line, line.line) : this.#receive(line))));
      return true;
    };
    objects.connect(write, { isTestkit: true });
  }

  /**
   * Call this when a row or a shard has changed, or when work has ended. In the next iteration of the event loop, the
   * holder starts the work that is due and answers long polls.
   */
  wake(): void {
    this.#changed.notify();
    if (this.#isWaking) return;
    this.#isWaking = true;
    setImmediate(() => {
      this.#isWaking = false;
      if (this.#objects.store.closed) return;
      this.startDue();
      this.#calls.wake();
      for (const [to, line] of this.#longPolls) if (this.#heldFor(line.key)) this.#answerReading(line, to);
    });
  }

  startDue(withAlarms = this.#exactTime): void {
    this.#outbox.startDue();
    this.tasks.startDue();
    if (withAlarms) this.#alarms.startDue();
  }

  /**
   * Moves the clock by `ms`, from one due time to the next, so that each piece of work sees its own time. It stops at a
   * failure.
   */
  async advance(ms: number, patience: Patience): Promise<void> {
    const { database, tasks } = this;
    const target = database.now + ms;
    const deadline = performance.now() + patience.timeoutMs;
    // Let the lines that the test has just caused arrive first.
    await nextIteration();

    for (;;) {
      this.startDue(patience.alarms);
      if (!patience.tasks) {
        // Let the functions of tasks begin before the clock moves on.
        await nextIteration();
        this.startDue(patience.alarms);
      }

      const unfinished = this.#unfinished(patience);
      if (performance.now() >= deadline) throw new Error(`gave up waiting for ${unfinished ?? "the clock"}`);
      if (unfinished) {
        await this.#changed.next(100);
        continue;
      }

      if (this.#failure) throw this.#takeFailure();
      if (database.now >= target) return this.#objects.cache.trim();

      const times = [this.#outbox.timetable, this.#alarms.timetable, tasks].map((part) => part.nextTime());
      const step = Math.min(target, ...times) - database.now;
      database.now += step;
      tasks.onClockMoved(step);
    }
  }

  /** Describes the work that the step must still wait for, if there is any. */
  #unfinished({ alarms, tasks }: Patience): string | undefined {
    const endless = "does not return, or keeps setting something that is due";
    if (this.#outbox.isBusy) return `the messages: a method ${endless}`;
    if (alarms && this.#alarms.isBusy) return `the alarms: onAlarm ${endless}`;
    // After a failure, do not wait for tasks: one may be waiting for the very message that has failed.
    if (this.#failure) return undefined;
    const running = tasks && this.tasks.running();
    if (running) return `${running}; if the test keeps it waiting, pass { waitForTasks: false }`;
    return this.tasks.isBusy ? "a slot: the function of a task ignores its signal" : undefined;
  }

  keptMessages(): KeptMessage[] {
    return this.#outbox.kept();
  }

  /** Stops everything, and returns the failure that no step has thrown, if there is one. */
  close(): LeaseholdError | undefined {
    this.tasks.interrupt();
    this.#objects.close();
    return this.#takeFailure();
  }

  #takeFailure(): LeaseholdError | undefined {
    const failure = this.#failure;
    this.#failure = undefined;
    return failure;
  }

  #emit(line: Emit, to: number | undefined): void {
    const isStored = this.tasks.emit(line);
    if (to === undefined || this.#objects.store.closed) return;
    this.#objects.receive(isStored ? { type: "emitted", to } : { type: "error", to, ...ATTEMPT_ENDED });
  }

  #receive(line: Exclude<Outgoing, Emit>): void {
    const to = line.line;

    switch (line.type) {
      case "cache_dropped":
      case "figures":
      case "long_turns":
      case "peeked":
        break;
      case "time_used":
        // Here the timeouts of tasks go by the clock that the test moves.
        break;
      case "alarms":
        this.#alarms.addSlots(line.kind, line.max);
        break;
      case "alarm_done":
        this.#alarms.onDone(line);
        break;
      case "task":
        this.tasks.define(line);
        break;
      case "attempt_done":
        this.tasks.onDone(line.attempt, line);
        break;
      case "attempt_call":
        void this.#answerCall(this.tasks.call(line), to);
        break;
      case "keys":
        this.#objects.receive({ type: "keys", to, keys: this.database.keys(line) });
        break;
      case "ran":
        this.#runner.onRan(line.run, line);
        break;
      case "abandon":
        this.#longPolls.delete(line.request);
        break;
      case "call":
        void this.#answerCall(this.#calls.call(line), to);
        break;
      case "serve":
        // Refuse calls from other processes. The fake cluster has none, and no secret to authenticate them with.
        this.#objects.receive({ type: "served", to, status: 403, body: "" });
        break;
      default:
        if ("epoch" in line) this.#objects.receive(this.#answer(line, to));
        else void this.#read(line, to);
    }
  }

  async #answerCall(call: Promise<Verdict>, to: number): Promise<void> {
    const verdict = await call;
    if (this.#objects.store.closed) return;
    const answer = { to, too_large: isMarkedTooLarge(verdict) };
    if ("outcome" in verdict) this.#objects.receive({ ...answer, type: "outcome", outcome: verdict.outcome });
    else this.#objects.receive({ ...answer, type: "error", code: verdict.code, message: verdict.message });
  }

  async #read(line: Reading, to: number): Promise<void> {
    const deadline = performance.now() + line.timeout_ms;
    this.#longPolls.set(to, line);
    // If the shard of a long poll is not assigned, `wake` answers the poll once it is. Waiting here with a timer would
    // keep the test's process alive.
    if (!this.#heldFor(line.key) && ("seen" in line || "wait" in line)) return;
    while (this.#longPolls.has(to) && !this.#objects.store.closed) {
      if (this.#heldFor(line.key)) return this.#answerReading(line, to);
      if (performance.now() < deadline) await sleep(TRY_AGAIN_MS);
      else this.#endReading({ type: "error", to, ...unreachable(line.key) }, to);
    }
  }

  #answerReading(line: Reading, to: number): void {
    const answer = answerReading(line, this.database, to);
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
    if (line.type === "result") return this.#result(line, to);
    const row = this.database.row(line);
    if (line.type === "entries") return { type: "entries", to, entries: row?.entries.select(line) ?? [] };
    const logs = row && Object.fromEntries(row.entries.logs);
    const deleted = line.document && this.database.isDeletedDocument(line);
    return { type: "object", to, version: row?.version ?? 0, ...row?.state, alarm: row?.alarm, logs, deleted };
  }

  #result(line: ResultQuestion, to: number): Answer | Failure {
    const id = idOf(line, line.idempotency_key);
    const result = this.database.result(id);
    const first = result === undefined ? undefined : this.database.requestOf(id);
    if (first === undefined || first === (line.request_line ?? first)) return { type: "result", to, result };

    const message = "idempotency_key: it was used for another HTTP method or path";
    return { type: "error", to, code: "INVALID_ARGUMENT", message };
  }

  #commit(line: Commit, to: number): Answer | Failure {
    const fail = (code: string, message: string): Failure => ({ type: "error", to, code, message });
    const version = this.database.row(line)?.version ?? 0;
    if (line.version !== version) return fail("VERSION_CONFLICT", `the row has version ${version}`);

    const jobs = line.runs?.map(({ run }) => this.#runner.job(run)) ?? [];
    if (jobs.some((job) => !job?.isWanted())) {
      return fail("VERSION_CONFLICT", "its timer was cancelled, or its attempt has ended");
    }
    if (jobs.length > 1 && this.tasks.callsEndedBy(line).some((call) => jobs.includes(call))) {
      return fail("VERSION_CONFLICT", "an attempt's call shares the commit that ends the attempt");
    }

    const full = this.#outbox.overflowOf(line);
    if (full) return fail("BACKLOG_FULL", `too many messages wait for ${full.kind} ${JSON.stringify(full.key)}`);

    if (this.failures.length === 0) return { type: "committed", to, version: this.#apply(line) };
    const isStored = this.failures.shift();
    if (isStored) this.#apply(line);
    return fail("OUTCOME_UNKNOWN", "the test has failed this commit");
  }

  /** Applies a commit to the database and to all waiting work, and returns the row's new version. */
  #apply(line: Commit): number {
    for (const { run, outcome } of line.runs ?? []) this.#runner.job(run)?.onCommitted(outcome);
    const version = this.database.apply(line);
    for (const part of [this.#outbox, this.#alarms, this.tasks]) part.apply(line);
    this.wake();
    return version;
  }
}

/** Reads the mark of what is too large, as the real holder does. */
function isMarkedTooLarge(verdict: Verdict): boolean {
  const message: string = "outcome" in verdict ? (JSON.parse(verdict.outcome).error?.message ?? "") : verdict.message;
  return message.endsWith(TOO_LARGE_MARK);
}
