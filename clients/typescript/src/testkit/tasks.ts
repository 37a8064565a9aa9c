/**
 * The testkit's tasks. It begins their attempts, counts their tries, and sends their `then` or `onFailure` as a timer.
 */

import { randomInt } from "node:crypto";
import { escapesToMarks, marksToEscapes } from "../objects/values/bytes.js";
import type { AttemptCall, Commit, Emit, Outcome, Send, StopAttempt, TaskLine, Verdict } from "../objects/wire.js";
import { ATTEMPT_ENDED, type CallingAttempt, type Calls } from "./calls.js";
import { idOf, type Name, type Retry } from "./database.js";
import { Names } from "./names.js";
import type { Outbox } from "./outbox.js";
import type { TestOutput } from "./outputs.js";
import { type Job, messageWithCauses } from "./runner.js";
import { missingShard, type Setup } from "./setup.js";
import { Timetable } from "./timetable.js";

const MAX_ATTEMPTS = 16_384;
/**
 * Each attempt takes a "slot", which counts towards its task's concurrency limit. If the function ignores its abort
 * signal, the slot is freed anyway after this long, in real time.
 */
const SIGNALLED_SLOT_MS = 10_000;

interface StoredTask {
  readonly sender: Name;
  readonly send: Send;
  readonly id: string;
  /** The key of the task's definition in `#definitions`. */
  readonly definitionKey: string;
  readonly output: TestOutput | undefined;
  attempts: number;
  usedTries: number;
  retry?: Retry;
}

interface Definition extends TaskLine {
  usedSlots: number;
}

interface Attempt extends CallingAttempt {
  readonly number: number;
  readonly task: StoredTask;
  readonly definition: Definition;
  /** When the attempt times out, on the testkit's clock. */
  deadline: number;
}

export class Tasks {
  readonly #setup: Setup;
  readonly #outbox: Outbox;
  readonly #calls: Calls;
  readonly #timetable = new Timetable<StoredTask>((task) => this.#obstacleOf(task));
  readonly #names = new Names<StoredTask>();
  readonly #definitions = new Map<string, Definition>();
  /** Every attempt that has a slot. Each is also in either `#current` or `#signalled`. */
  readonly #attempts = new Map<number, Attempt>();
  /** The running attempt of each task. */
  readonly #current = new Map<StoredTask, Attempt>();
  /** The attempts that were told to stop and have not returned yet, each with the timer that frees its slot anyway. */
  readonly #signalled = new Map<Attempt, NodeJS.Timeout>();
  #numbers = 0;

  constructor(setup: Setup, outbox: Outbox, calls: Calls) {
    this.#setup = setup;
    this.#outbox = outbox;
    this.#calls = calls;
  }

  define(line: TaskLine): void {
    this.#definitions.set(`${line.kind}/${line.task}`, { ...line, usedSlots: 0 });
  }

  callsEndedBy(commit: Commit): Job[] {
    return this.#names.endedBy(commit).flatMap((task) => [...(this.#current.get(task)?.calls.keys() ?? [])]);
  }

  /** Cancels and starts the tasks of a commit, which the database must have applied already. */
  apply(commit: Commit): void {
    const { database } = this.#setup;
    for (const task of this.#names.endedBy(commit)) {
      const attempt = this.#current.get(task);
      this.#names.remove(task);
      this.#timetable.remove(task);
      if (attempt) this.#stop(attempt, "replaced");
      task.output?.end(database.now, "cancelled");
    }

    const outputs = new Map<string, TestOutput | undefined>();
    for (const output of commit.outputs ?? []) outputs.set(output.id, database.row(commit)?.outputs.add(output));

    for (const send of commit.sends?.filter(({ task }) => task) ?? []) {
      const id = send.id ?? String(randomInt(1, 2 ** 48));
      const definitionKey = `${send.kind}/${send.method}`;
      const task = { sender: send, send, id, definitionKey, output: outputs.get(id), attempts: 0, usedTries: 0 };
      outputs.delete(id);
      this.#names.add(task);
      this.#timetable.add(task, send.at ?? database.now);
    }

    // An output that is left over belongs to a task that this same commit has cancelled or replaced.
    for (const output of outputs.values()) output?.end(database.now, "cancelled");
  }

  /** Stops the attempts of one object, or of all. Their tasks are due again at once. */
  interrupt(owner?: Name): number {
    const attempts = [...this.#current.values()].filter(({ task }) => !owner || idOf(owner) === idOf(task.sender));
    for (const attempt of attempts) {
      this.#stop(attempt, "given_back");
      this.#timetable.add(attempt.task, this.#setup.database.now);
    }
    return attempts.length;
  }

  /** Whether a task waits for a slot that is about to be free. */
  get isBusy(): boolean {
    return [...this.#signalled.keys()].some(({ task }) => this.#timetable.waitsFor(task.definitionKey));
  }

  /**
   * Describes one running task that the test can wait for, if there is any. A task whose call waits for an unassigned
   * shard is skipped, because it cannot end until the test assigns that shard.
   */
  running(): string | undefined {
    for (const [task, attempt] of this.#current) if (!this.#waitsForOwner(attempt)) return describe(task);
    return undefined;
  }

  nextTime(): number {
    const heldBack = this.#heldBack();
    const timed = [...this.#current.values()].filter((attempt) => !heldBack.has(attempt));
    return timed.reduce((next, { deadline }) => Math.min(next, deadline), this.#timetable.nextTime());
  }

  onClockMoved(ms: number): void {
    const heldBack = this.#heldBack();
    for (const attempt of this.#current.values()) {
      if (heldBack.has(attempt)) {
        attempt.deadline += ms;
      } else if (attempt.deadline <= this.#setup.database.now) {
        this.#stop(attempt, "timeout");
        this.#useTry(attempt, "Timeout", `it has not ended within ${attempt.definition.timeout_ms} ms`);
      }
    }
  }

  startDue(): void {
    const { database, objects } = this.#setup;
    this.#timetable.startDue(database.now, (task) => {
      const { kind, key, method, args, name, trace } = task.send;
      const definition = this.#definitions.get(task.definitionKey) as Definition;

      const number = ++this.#numbers;
      const deadline = database.now + definition.timeout_ms;
      const attempt = { number, task, definition, deadline, hasEnded: false, calls: new Map() };
      this.#attempts.set(number, attempt);
      this.#current.set(task, attempt);
      definition.usedSlots++;

      task.attempts++;
      task.output?.begin(task.attempts);
      if (task.output) this.#setup.wake();

      const identity = { attempt: number, id: task.id, count: task.attempts };
      objects.receive({ type: "attempt", ...identity, kind, key, task: method, args, name, trace });
    });
  }

  async call({ attempt: number, method, args, trace }: AttemptCall): Promise<Verdict> {
    const attempt = this.#attempts.get(number);
    if (!attempt) return ATTEMPT_ENDED;
    const { kind, key } = attempt.task.sender;
    return this.#calls.callFrom(attempt, { kind, key, method, args, trace });
  }

  /** Stores the items at once. Returns `false` if their attempt has ended. */
  emit({ attempt: number, items }: Emit): boolean {
    const attempt = this.#attempts.get(number);
    if (!attempt || attempt.hasEnded) return false;
    for (const item of items) attempt.task.output?.add(item);
    this.#setup.wake();
    return true;
  }

  onDone(number: number, verdict: Verdict): void {
    const attempt = this.#attempts.get(number);
    if (!attempt) return;
    if (!attempt.hasEnded) {
      this.#end(attempt);
      this.#applyVerdict(attempt, verdict);
    }
    this.#freeSlot(attempt);
  }

  #applyVerdict(attempt: Attempt, verdict: Verdict): void {
    const { task } = attempt;
    if ("code" in verdict) {
      this.#setup.fail(`${describe(task)} cannot begin: ${verdict.code}: ${verdict.message}`);
      this.#backOff(task);
    } else {
      const outcome: Outcome = JSON.parse(escapesToMarks(verdict.outcome));
      if ("result" in outcome) this.#succeed(attempt, outcome.result);
      else if ("error" in outcome) this.#useTry(attempt, outcome.error.name, messageWithCauses(outcome.error));
      else this.#giveUp(attempt, "Rejected", outcome.rejected.message, outcome.rejected.code);
    }
  }

  #succeed({ task, definition }: Attempt, result: unknown): void {
    task.output?.end(this.#setup.database.now, "succeeded");
    this.#finish(task, definition.then, result);
  }

  #useTry(attempt: Attempt, error: string, message: string): void {
    attempt.task.usedTries++;
    if (attempt.task.usedTries < attempt.definition.tries) this.#backOff(attempt.task);
    else this.#giveUp(attempt, error, message, null);
  }

  #backOff(task: StoredTask): void {
    task.retry = this.#setup.database.retryAfter(task.retry);
    this.#timetable.add(task, task.retry.at);
  }

  #giveUp({ task, definition }: Attempt, error: string, message: string, code: string | null): void {
    if (!definition.on_failure) this.#setup.fail(`${describe(task)} failed: ${error}: ${message}`);
    const failure = { id: task.id, name: task.send.name ?? null, error, message, code };
    task.output?.end(this.#setup.database.now, "failed", failure);
    this.#finish(task, definition.on_failure, failure);
  }

  #finish(task: StoredTask, method: string | undefined, argument: unknown): void {
    const at = this.#setup.database.now;
    this.#names.remove(task);
    const args = marksToEscapes(JSON.stringify([argument]));
    if (method) this.#outbox.add(task.sender, { ...task.send, method, args, at });
  }

  #stop(attempt: Attempt, why: StopAttempt["why"]): void {
    this.#setup.objects.receive({ type: "stop_attempt", attempt: attempt.number, why });
    this.#signalled.set(attempt, setTimeout(() => this.#freeSlot(attempt), SIGNALLED_SLOT_MS).unref());
    this.#end(attempt);
  }

  #end(attempt: Attempt): void {
    attempt.hasEnded = true;
    this.#current.delete(attempt.task);
    for (const running of attempt.calls.values()) running?.withdraw();
    this.#setup.wake();
  }

  #freeSlot(attempt: Attempt): void {
    clearTimeout(this.#signalled.get(attempt));
    this.#signalled.delete(attempt);
    this.#attempts.delete(attempt.number);
    attempt.definition.usedSlots--;
    this.#setup.wake();
  }

  /** The attempts that wait for a quota or for their object's owner. Their timeouts pause meanwhile. */
  #heldBack(): Set<Attempt> {
    const waiting = this.#setup.objects.stopwatches.waitingForQuotas();
    return new Set([...this.#current.values()].filter((it) => waiting.has(it.number) || this.#waitsForOwner(it)));
  }

  #waitsForOwner({ calls, task }: Attempt): boolean {
    return calls.size > 0 && missingShard(this.#setup, task.send.key) !== undefined;
  }

  #obstacleOf({ definitionKey, send }: StoredTask): string | undefined {
    const definition = this.#definitions.get(definitionKey);
    const hasSlot = definition && definition.usedSlots < definition.limit && this.#attempts.size < MAX_ATTEMPTS;
    return missingShard(this.#setup, send.key) ?? (hasSlot ? undefined : definitionKey);
  }
}

function describe({ send: { kind, key, method } }: StoredTask): string {
  return `the task ${kind}.${method} of ${JSON.stringify(key)}`;
}
