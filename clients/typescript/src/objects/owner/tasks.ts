/** Tells the holder which tasks this executor has, and runs the attempts that it sends. */

import { AsyncResource } from "node:async_hooks";
import { LeaseholdError } from "../../core/errors.js";
import { unscoped } from "../../core/scope.js";
import type { TaskFunction } from "../definitions/definition.js";
import type { AttemptLine, StopAttempt } from "../wire.js";
import { Attempt } from "./attempt.js";
import type { OwnerContext } from "./context.js";
import type { LocalKind } from "./local.js";

export const MAX_TASKS = 1024;
const STOPS: Record<StopAttempt["why"], string> = {
  replaced: "it was cancelled or replaced",
  timeout: "it has timed out",
  /** The attempt was interrupted, as when this process stops. Its task starts again. */
  given_back: "it was given back, and will begin again",
};

interface Served {
  readonly task: TaskFunction;
  readonly kind: LocalKind<unknown>;
}

export class Tasks {
  readonly #context: OwnerContext;
  readonly #served = new Map<string, Served>();
  /** The unanswered attempts of this connection. The holder limits their number. */
  readonly #open = new Map<number, Attempt>();
  /** The async context in which the executor has joined. */
  readonly #origin = new AsyncResource("leasehold.tasks");

  constructor(context: OwnerContext) {
    this.#context = context;
  }

  serve(task: TaskFunction, kind: LocalKind<unknown>): void {
    if (this.#served.size >= MAX_TASKS) {
      const message = `task: "${task.fullName}" is one too many; a process has at most ${MAX_TASKS} tasks`;
      throw new LeaseholdError("INVALID_OPTION", message);
    }
    this.#served.set(`${task.kind.name} ${task.name}`, { task, kind });
    this.#context.store.tell(task.line);
  }

  onConnected(): void {
    for (const { task } of this.#served.values()) this.#context.store.tell(task.line);
  }

  /** Stops all attempts. The next connection knows none of them, so no answer is sent for them. */
  onDisconnected(): void {
    const attempts = [...this.#open.values()];
    const why = this.#context.store.closed ? "this process has left" : "the connection to the holder broke";
    this.#open.clear();
    for (const attempt of attempts) this.#detached(() => attempt.stop(why));
  }

  onAttempt(line: AttemptLine): void {
    void this.#detached(() => this.#run(line));
  }

  onStop({ attempt, why }: StopAttempt): void {
    this.#detached(() => this.#open.get(attempt)?.stop(STOPS[why] ?? why));
  }

  async #run(line: AttemptLine): Promise<void> {
    const { store } = this.#context;
    const done = { type: "attempt_done", attempt: line.attempt } as const;
    const served = this.#served.get(`${line.kind} ${line.task}`);
    if (!served) {
      const message = `${line.kind}.${line.task}: the owner has no such task`;
      return store.tell({ ...done, code: "UNKNOWN_METHOD", message });
    }

    const attempt = new Attempt(line, served.task, served.kind);
    this.#open.set(line.attempt, attempt);
    const verdict = await attempt.run();

    // If the connection broke meanwhile, the attempt's number means nothing to the holder.
    if (this.#open.get(line.attempt) !== attempt) return;
    this.#open.delete(line.attempt);
    store.tell({ ...done, ...verdict });
  }

  /**
   * Runs `work` in the async context of `join`. An attempt may begin in any process, so it must not see the
   * `AsyncLocalStorage` of a turn that happened to run in this one.
   */
  #detached<T>(work: () => T): T {
    return this.#origin.runInAsyncScope(() => unscoped(work));
  }
}
