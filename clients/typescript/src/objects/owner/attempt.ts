/**
 * Runs one attempt of a task, from the holder's `attempt` line to the verdict for `attempt_done`.
 *
 * The holder counts the tries, enforces the timeout and stores the result. This side runs the task's function, passes
 * on its calls and items, and signals it when it must stop.
 */

import { inspect } from "node:util";
import { readable } from "../../core/errors.js";
import type { Stopwatch } from "../../core/stopwatch.js";
import { Deferred, sharedController, within } from "../../core/waiting.js";
import type { Code } from "../../core/watch/code.js";
import { enterCall, resultOf } from "../caller/caller.js";
import type { TaskFunction } from "../definitions/definition.js";
import { Method } from "../definitions/method.js";
import type { OutputTask } from "../definitions/output.js";
import type { Task } from "../definitions/task.js";
import { AttemptEnded, invalidField, NotRun, noted, Rejected } from "../errors.js";
import { type RunTrace, traceAttempt, traceCall } from "../traces.js";
import type { AttemptLine, Verdict } from "../wire.js";
import { Emitter } from "./emitter.js";
import type { LocalKind } from "./local.js";
import { refusalFor, returned, thrown } from "./verdicts.js";

/**
 * The scheduler tracks an attempt only for this long after its start. After that the attempt mostly waits, and must not
 * delay the start of the next attempt.
 */
const BEGINNING_MS = 50;

interface Ending {
  readonly verdict: Verdict;
  readonly failure?: { readonly error: unknown };
}

export class Attempt {
  readonly #line: AttemptLine;
  readonly #function: TaskFunction;
  readonly #kind: LocalKind<unknown>;
  readonly #trace: RunTrace | undefined;
  readonly #controller = sharedController();
  /** Fulfilled when the scheduler admits the attempt, or when the attempt is stopped. */
  readonly #waited = new Deferred();
  #hasReturned = false;
  #stopwatch: Stopwatch | undefined;

  constructor(line: AttemptLine, taskFunction: TaskFunction, kind: LocalKind<unknown>) {
    this.#line = line;
    this.#function = taskFunction;
    this.#kind = kind;
    this.#trace = traceAttempt(line);
  }

  /** Returns when the function has ended, or cannot begin. */
  async run(): Promise<Verdict & { lost_slots?: true }> {
    const { verdict, failure } = await this.#begin().catch((error): Ending => ({ verdict: refusalFor(error) }));
    this.#trace?.end(verdict, failure);
    if (failure) this.#kind.context.logger.error(`leasehold: ${this} failed: ${inspect(failure.error)}`);
    return this.#stopwatch?.hasLostSlots ? { ...verdict, lost_slots: true } : verdict;
  }

  stop(why: string): void {
    this.#controller.abort(this.#ended(why));
    this.#waited.resolve();
  }

  toString(): string {
    const { count, key } = this.#line;
    return `attempt ${count} of the task ${this.#function.fullName} of ${JSON.stringify(key)}`;
  }

  /** Waits for the scheduler, and runs the function. The scheduler's job ends after `BEGINNING_MS` at the latest. */
  async #begin(): Promise<Ending> {
    const { heartbeat, scheduler, stopwatches, watch } = this.#kind.context;
    const code: Code = { kind: this.#line.kind, key: this.#line.key, name: this.#line.task, role: "background" };
    const job = scheduler.job(`task ${this.#function.fullName}`);
    try {
      void job.admission().then(this.#waited.resolve);
      await this.#waited.promise;
      while (heartbeat.mustWait()) await heartbeat.answered;
      this.#controller.signal.throwIfAborted();

      let running!: Promise<Ending>;
      const early = await job.run(true, () => {
        const args = this.#function.decodeArguments(this.#line.args);
        const attempt = { number: this.#line.attempt, signal: this.#controller.signal };
        running = stopwatches.time(attempt, true, (stopwatch) => watch.run(code, () => this.#execute(args, stopwatch)));
        return within(BEGINNING_MS, running);
      });
      return early ?? running;
    } finally {
      job.end();
    }
  }

  async #execute(args: unknown[], stopwatch: Stopwatch): Promise<Ending> {
    this.#stopwatch = stopwatch;
    const { signal } = this.#controller;
    const { id, key, name = null, count } = this.#line;

    const call = ((method: Method, ...values: unknown[]) =>
      stopwatch.pausedFor(this.#call(method, values))) as Task["call"];
    const emitter = new Emitter(this.#kind.context, { number: this.#line.attempt, signal }, stopwatch, (item) => {
      this.#checkRunning();
      return this.#function.encodeItem(item);
    });
    const task: OutputTask = {
      id,
      key,
      name,
      attempt: count,
      mayHaveBegun: count > 1,
      signal,
      call,
      emit: emitter.emit,
    };

    const body = (): unknown => this.#function.body(task, ...args);
    try {
      const value = await (this.#trace ? this.#trace.within(body) : body());
      // A function that returns because its signal has aborted has done only a part of its work, so that is no success.
      signal.throwIfAborted();

      emitter.throwIfFailed();
      return { verdict: returned(this.#function.encodeResult(value)) };
    } catch (caught) {
      if (signal.aborted) return { verdict: thrown(signal.reason) };
      const error = readable(caught);
      const isFailure = !(error instanceof Rejected || error instanceof AttemptEnded);
      return { verdict: thrown(error, { withEvidence: true }), failure: isFailure ? { error } : undefined };
    } finally {
      this.#hasReturned = true;
    }
  }

  async #call(method: Method, values: unknown[]): Promise<unknown> {
    const { store, pacer } = this.#kind.context;
    const { attempt, kind, key } = this.#line;
    try {
      checkOwnMethod(method, kind);
      const target = { kind, key, method: method.name };

      const args = method.definition.encodeArguments(values);
      this.#checkRunning();
      enterCall();

      return await traceCall(target, async (trace) => {
        const answer = await store.ask({ type: "attempt_call", attempt, method: method.name, args, trace });
        return resultOf(target, answer, method.definition);
      });
    } catch (error) {
      throw noted(error);
    } finally {
      // After a move or an outage, all attempts get their answers together. Spread them over the event loop's
      // iterations.
      await pacer.wait();
    }
  }

  #checkRunning(): void {
    // A stopped attempt must send nothing more. On a later connection, its number may belong to another attempt.
    this.#controller.signal.throwIfAborted();
    if (this.#hasReturned) throw this.#ended("its function has returned; await each call");
  }

  #ended(why: string): AttemptEnded {
    return new AttemptEnded(`${this} is over: ${why}`);
  }
}

function checkOwnMethod(method: Method, kind: string): void {
  if (!(method instanceof Method)) throw new TypeError("method: expected what kind.method returns");
  const { fullName } = method.definition;
  if (method.kind !== kind) {
    throw invalidField("method", `${fullName} is not of the task's kind "${kind}"; use its own call`, NotRun);
  }
  if (method.hasOptions) throw invalidField("method", `${fullName} has options; task.call takes none`, NotRun);
}
