/**
 * Carries out calls of methods as a real holder would. Each call takes effect only once, even if its shard moves or the
 * outcome of its commit is unknown.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { HeldShard } from "../core/interface.js";
import { Deferred, within } from "../core/waiting.js";
import { canonical } from "../objects/values/outline.js";
import type { Call, Refusal, Verdict } from "../objects/wire.js";
import { idOf } from "./database.js";
import { isPassing, type Job, type Running } from "./runner.js";
import type { Setup } from "./setup.js";

/**
 * How often a blocked call checks whether it can run. It may be waiting for its shard to be assigned, or for an earlier
 * call with the same idempotency key to end.
 */
export const TRY_AGAIN_MS = 5;
/** If a call that a task makes fails with one of these codes, it is repeated after a pause in real time. */
const OUTAGES = ["OUTCOME_UNKNOWN", "OVERLOADED", "STORE_UNAVAILABLE", "UNREACHABLE"];
const OUTAGE_PAUSE_MS = 50;

/** One attempt to run a task. This has only the fields that the attempt's method calls need. */
export interface CallingAttempt {
  hasEnded: boolean;
  /** The attempt's calls that have no answer yet, each with its latest run. */
  readonly calls: Map<Job, Running | undefined>;
}

export class Calls {
  readonly #setup: Setup;
  /** The idempotency keys of the calls that are running. */
  readonly #running = new Set<string>();
  #nextChange = new Deferred();

  constructor(setup: Setup) {
    this.#setup = setup;
  }

  async call(call: Call): Promise<Verdict> {
    const { database, heldFor, objects } = this.#setup;
    const { kind, key, method, args, holds, trace, idempotency_key } = call;
    const id = idempotency_key && idOf(call, method, idempotency_key);
    const deadline = performance.now() + call.timeout_ms;

    let committed: string | undefined;
    const job: Job = {
      line: { kind, key, method, args, holds, trace, keep: Boolean(id) },
      isWanted: () => true,
      onCommitted(outcome) {
        committed = outcome;
        if (id) database.keep(id, outcome, args);
      },
    };

    // The verdict of a commit whose outcome was unknown, if there has been one.
    let unknown: Verdict | undefined;
    for (; ; await sleep(TRY_AGAIN_MS)) {
      const outcome = id ? database.result(id) : committed;
      if (outcome !== undefined) {
        const refusal = id ? this.#checkReuse(call, id) : undefined;
        return refusal ?? { outcome };
      }

      const isDuplicateRunning = id !== undefined && this.#running.has(id);
      if (performance.now() >= deadline || objects.store.closed) {
        return unknown ?? (isDuplicateRunning ? UNKNOWN : unreachable(key));
      }
      const held = heldFor(key);
      if (!held || isDuplicateRunning) continue;

      const verdict = await this.#run(job, held, id, deadline);
      if (isPassing(verdict)) continue;
      if ("outcome" in verdict || verdict === UNKNOWN) return verdict;
      // After an unknown commit, a call is repeated once.
      if (unknown || verdict.code !== "OUTCOME_UNKNOWN") return unknown ?? verdict;
      unknown = verdict;
      job.line.keep = true;
    }
  }

  /**
   * Carries out a method call that a task's attempt has made. The call can commit only until that attempt ends.
   *
   * The call has no deadline. So it waits for its shard without a timer, which would keep the test's process alive.
   */
  async callFrom(attempt: CallingAttempt, line: Job["line"]): Promise<Verdict> {
    const { heldFor, runner, wake } = this.#setup;
    let answer: Verdict | undefined;
    const job: Job = {
      line,
      isWanted: () => !attempt.hasEnded,
      onCommitted(outcome) {
        answer = { outcome };
      },
    };

    while (!answer && !attempt.hasEnded) {
      const held = heldFor(line.key);
      const running = held?.admits ? runner.start(job, held) : undefined;
      attempt.calls.set(job, running);
      const verdict = await (running?.verdict ?? this.#nextChange.promise);
      if (!verdict || isPassing(verdict)) continue;
      if ("code" in verdict && OUTAGES.includes(verdict.code)) await sleep(OUTAGE_PAUSE_MS);
      else if ("outcome" in verdict || !attempt.hasEnded) answer = verdict;
    }

    attempt.calls.delete(job);
    wake();
    return answer ?? ATTEMPT_ENDED;
  }

  /** Wakes the waiting calls of tasks, because a shard may have been assigned or an attempt may have ended. */
  wake(): void {
    this.#nextChange.resolve();
    this.#nextChange = new Deferred();
  }

  /** Returns a refusal if the idempotency key `id` was used before with other arguments. */
  #checkReuse({ kind, key, method, args }: Call, id: string): Verdict | undefined {
    const first = this.#setup.database.requestOf(id) ?? args;
    if (canonical(JSON.parse(first)) === canonical(JSON.parse(args))) return undefined;

    const name = `${kind}.${method} of ${JSON.stringify(key)}`;
    const message = `${name}: the idempotency key was used before with other arguments`;
    return { code: "INVALID_ARGUMENT", message };
  }

  /** Runs the call once. At the deadline it withdraws the run, which works only if the method has not begun. */
  async #run(job: Job, held: HeldShard, id: string | undefined, deadline: number): Promise<Verdict> {
    const running = this.#setup.runner.start(job, held);
    if (id) {
      this.#running.add(id);
      void running.verdict.then(() => this.#running.delete(id));
    }

    const verdict = await within(deadline - performance.now(), running.verdict);
    if (verdict) return verdict;

    running.withdraw();
    const last = (await within(TRY_AGAIN_MS, running.verdict)) ?? UNKNOWN;
    return "code" in last && last.code === "WITHDRAWN" ? WAITED : last;
  }
}

export const ATTEMPT_ENDED: Refusal = {
  code: "ATTEMPT_ENDED",
  message: "the attempt has ended, or its task was cancelled or replaced",
};
const UNKNOWN: Verdict = { code: "OUTCOME_UNKNOWN", message: "the method was still running at the call's deadline" };
const WAITED: Verdict = { code: "UNREACHABLE", message: "the call was still waiting for its turn at its deadline" };

export function unreachable(key: string): { code: string; message: string } {
  return { code: "UNREACHABLE", message: `the test has not assigned the shard of ${JSON.stringify(key)}` };
}
