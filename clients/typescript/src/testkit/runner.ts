/**
 * Asks the executor under test to run methods, by sending it `run` lines. It remembers the job behind each open run, so
 * that the run's commit can complete that job.
 */

import type { HeldShard } from "../core/interface.js";
import { Deferred } from "../core/waiting.js";
import type { Endpoint } from "../objects/channel.js";
import type { RunLine, Verdict, WireError } from "../objects/wire.js";

/** The codes of transient errors. Nothing was stored, so the call or the message is simply tried again. */
const PASSING = ["NOT_MINE", "TURN_CANCELLED", "VERSION_CONFLICT"];

/** A call or a message for the executor to run. */
export interface Job {
  readonly line: Omit<RunLine, "type" | "run" | "epoch">;
  /** Whether a commit may still complete the job. */
  isWanted(): boolean;
  /** Called when a commit has completed the job. */
  onCommitted(outcome: string): void;
}

export interface Running {
  readonly verdict: Promise<Verdict>;
  withdraw(): void;
}

export class Runner {
  readonly #executor: Endpoint;
  readonly #open = new Map<number, { job: Job; verdict: Deferred<Verdict> }>();
  #runs = 0;

  constructor(executor: Endpoint) {
    this.#executor = executor;
  }

  start(job: Job, held: HeldShard): Running {
    const run = ++this.#runs;
    const verdict = new Deferred<Verdict>();
    this.#open.set(run, { job, verdict });
    this.#executor.receive({ type: "run", run, epoch: held.offered, ...job.line });
    return { verdict: verdict.promise, withdraw: () => this.#executor.receive({ type: "withdraw", run }) };
  }

  job(run: number): Job | undefined {
    return this.#open.get(run)?.job;
  }

  onRan(run: number, verdict: Verdict): void {
    this.#open.get(run)?.verdict.resolve(verdict);
    this.#open.delete(run);
  }
}

export function isPassing(verdict: Verdict): boolean {
  return "code" in verdict && PASSING.includes(verdict.code);
}

export function messageWithCauses({ message, causes = [] }: WireError): string {
  return [message, ...causes].join(": ");
}
