/** Slow work outside a turn, as the service sees it. docs/objects/tasks.md is the manual. */

import type { Awaitable } from "../../core/service.js";
import { outputSubscription } from "../caller/output.js";
import { follow, startFollowing } from "../caller/subscription.js";
import { taskTime } from "../checks.js";
import { Draft } from "../owner/draft.js";
import type { Turn } from "./api.js";
import type { TaskFunction } from "./definition.js";
import type { Method } from "./method.js";
import type { OutputEvent, OutputOptions } from "./output.js";
import type { TimerOptions } from "./turn.js";

/** One attempt of a task. It has no turn, and goes on when its object moves. */
export interface Task {
  /** It is the same in every attempt. Pass it to other services as an idempotency key. */
  readonly id: string;
  /** The key of its object. */
  readonly key: string;
  /** The name under which it was started, if any. */
  readonly name: string | null;
  /**
   * The number of this attempt, from 1. It also counts attempts that did not count against `tries`, such as those that
   * a stop or a crash has interrupted.
   */
  readonly attempt: number;
  /** Whether an earlier attempt may have had effects. */
  readonly mayHaveBegun: boolean;
  /**
   * Aborts when the attempt is cancelled, replaced, timed out, or interrupted in order to start again, as when this
   * process stops. Its reason is an `AttemptEnded`. What the function then returns or throws is dropped.
   */
  readonly signal: AbortSignal;
  /**
   * Runs a method of the task's own object once, if this is still the current attempt. It waits through moves and
   * outages, so the method takes no options.
   * @throws AttemptEnded, or as {@link Method.call} does.
   */
  call<Args extends unknown[], Result>(method: Method<Args, Result>, ...args: Args): Promise<Result>;
}

/** Why a task has failed for good. Its `onFailure` gets it. */
export interface TaskFailure {
  /** The task's id. */
  readonly id: string;
  /** The name under which it was started, if any. */
  readonly name: string | null;
  /** The name of the last error, such as `TypeError`, `Timeout` or `Rejected`. */
  readonly error: string;
  /** The text of that error, and of its causes. */
  readonly message: string;
  /** The code of a rejection. */
  readonly code: string | null;
}

/** A method that can be called with one `Value`. */
export type Receiver<Value> = Pick<Method, "name" | "kind"> & Record<"call", (key: string, value: Value) => unknown>;

/** The options of {@link Kind.task}. */
export interface TaskOptions<Result = unknown> {
  /**
   * After this many errors or timeouts, the task has failed for good. 1 to 1,000,000. An attempt that a stop or a crash
   * interrupts does not count. Default: 5.
   *
   * In a task's first 20 attempts, a failure uses no try if it follows a lost quota slot, an outage of the database, or
   * a call of the task that has waited 25 s.
   */
  tries?: number;
  /** How long one attempt may run, up to 7 days. Default: 300,000. */
  timeoutMs?: number;
  /** How many attempts run at a time in this executor, 1 to 10,000. Default: 256. */
  limit?: number;
  /** A method of the same kind, which gets the result once. Default: the result is dropped. */
  then?: Receiver<Result>;
  /**
   * A method of the same kind, which gets the last error once. Default: the failed task stays stored, and
   * `shard-manager status` reports it.
   */
  onFailure?: Receiver<TaskFailure>;
}

/**
 * The function of a task whose `then` takes `Result`. JSON has `null` for `undefined`.
 * The condition makes the compiler look at `then` first, so that `{ status: "paid" }` keeps its literal type.
 */
export type TaskBody<Args extends unknown[], Result, Attempt = Task> = [Result] extends [unknown]
  ? (task: Attempt, ...args: Args) => Awaitable<Result> | (null extends Result ? Awaitable<void> : never)
  : never;

/** A task of a kind with the state `T`, which that kind's turns can start. {@link Kind.task} defines it. */
// biome-ignore lint/suspicious/noExplicitAny: Only `any` lets a plain `TaskDefinition` stand for all tasks.
export class TaskDefinition<Args extends unknown[] = any, T = any> {
  /** The name of the definition. */
  readonly name: string;
  /** The name of its kind. */
  readonly kind: string;
  readonly #function: TaskFunction;
  readonly #when: TimerOptions;

  /** @internal */
  constructor(taskFunction: TaskFunction, when: TimerOptions) {
    this.name = taskFunction.name;
    this.kind = taskFunction.kind.name;
    this.#function = taskFunction;
    this.#when = when;
  }

  /** Starts the task for the object of `turn`, if that turn commits. Deleting the object cancels it. */
  start(turn: Turn<T>, ...args: Args): void;
  start(turn: Turn<T>, ...args: Args): string | undefined {
    if (!(turn instanceof Draft)) throw new TypeError("turn: expected the turn that a method or a block has got");
    return turn.startTask(this.#function, this.#when, args);
  }

  /**
   * The same task, with a name or a time for `start`. Without a time, it begins at once. A named task replaces the
   * object's earlier task or timer of that name, and `turn.cancel(name)` cancels it.
   */
  with(when: TimerOptions): TaskDefinition<Args, T> {
    taskTime(when, Date.now());
    return new TaskDefinition(this.#function, { ...this.#when, ...when });
  }

  /** @internal Only the type `OutputTaskDefinition` makes this method public. */
  output(key: string, options: OutputOptions): AsyncGenerator<OutputEvent, void, undefined> {
    return follow(() => outputSubscription(this.#function, key, options));
  }

  /** @internal Only the type `OutputTaskDefinition` makes this method public. */
  openOutput(key: string, options: OutputOptions): Promise<AsyncGenerator<OutputEvent, void, undefined>> {
    return startFollowing(() => outputSubscription(this.#function, key, options));
  }
}
