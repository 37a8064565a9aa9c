/**
 * Queues the calls for this process's own objects, without a trip to the holder.
 *
 * Such a "local call" becomes a run, like one that the holder sends. The holder first hears of it in its commit. Only
 * the first attempt is made here. If that gives no result, the holder takes the call over, and answers or repeats it.
 */

import { AsyncResource } from "node:async_hooks";
// A test may fake the global timers, and calls must still time out.
import { clearTimeout, setTimeout } from "node:timers";
import { heldBack } from "../../core/scope.js";
import { OutcomeUnknown } from "../errors.js";
import type { Call, CallId, LocalCallFields, RunLine, Tried, Unsettled, Verdict } from "../wire.js";
import type { OwnerContext } from "./context.js";
import type { TurnCounts } from "./metrics.js";
import type { RunIntake } from "./run-intake.js";
import { returned } from "./verdicts.js";

/** Further calls go through the holder, whose limits then apply. */
export const MAX_LOCAL_CALLS = 1024;
/** A call must begin this long before its deadline, or a tenth of its timeout if that is less. The holder has the same rule. */
const LONGEST_MARGIN_MS = 250;

/** The outcome that has the call's result, or what the holder needs to take the call over. */
export type FirstAttempt = string | Tried;

/** How the run of a local call has ended. */
export interface RunEnd {
  readonly verdict: Verdict;
  readonly turn: keyof TurnCounts;
  readonly elapsedUs: number | undefined;
}

export class LocalCall {
  readonly line: RunLine;
  readonly ended: Promise<FirstAttempt>;
  readonly marginMs: number;
  readonly beginBy: number;
  /** It is set once the call is found running after `beginBy`. */
  deadline: number | undefined;
  /** The holder names it if the outcome of the call's commit is unknown. */
  id: CallId | undefined;
  readonly #context: OwnerContext;
  readonly #timeoutMs: number;
  readonly #called = performance.now();
  #isInCommit = false;
  /** It is removed once the caller has been answered. */
  #caller: { resolve(attempt: FirstAttempt): void; reject(error: unknown): void } | undefined;

  constructor(context: OwnerContext, line: RunLine, timeoutMs: number) {
    this.line = line;
    this.#context = context;
    this.#timeoutMs = timeoutMs;
    this.marginMs = Math.min(timeoutMs / 10, LONGEST_MARGIN_MS);
    this.beginBy = this.#called + timeoutMs - this.marginMs;
    this.ended = new Promise((resolve, reject) => {
      this.#caller = { resolve, reject };
    });
  }

  /** Ask once the object is loaded, since the list of held work is current only then. */
  get mayBegin(): boolean {
    return performance.now() < this.beginBy && !this.#context.holds.hasMethod(this.line);
  }

  /** The call's entry among the runs of a commit. */
  addToCommit(outcome: string, elapsedUs: number | undefined): LocalCallFields {
    this.#isInCommit = true;
    const { run: call, method } = this.line;
    return { call, method, timeout_ms: this.#timeoutMs, age_us: this.#ageUs(), outcome, elapsed_us: elapsedUs };
  }

  end({ verdict, turn, elapsedUs }: RunEnd): void {
    const hasResult = "outcome" in verdict && (turn === "committed" || turn === "unchanged");
    if (hasResult) this.#resolve(verdict.outcome);
    if (turn === "committed") return;

    // Without the commit's id, a repeat could take effect a second time.
    if ("code" in verdict && verdict.code === "OUTCOME_UNKNOWN" && this.#isInCommit && !this.id) {
      this.answerUnknown(verdict.message);
    }

    const counted = hasResult ? returned("null") : verdict;
    const tried: Tried = { age_us: this.#ageUs(), elapsed_us: elapsedUs, id: this.id, ...counted };
    if (this.#caller) {
      this.#resolve(tried);
    } else {
      const { kind, key, method } = this.line;
      this.#context.store.tell({ type: "called", kind, key, method, timeout_ms: this.#timeoutMs, tried });
    }
  }

  answerUnknown(why: string): void {
    const { kind, key } = this.line;
    this.#caller?.reject(new OutcomeUnknown(`${kind} ${JSON.stringify(key)}: the method may have run: ${why}`));
    this.#caller = undefined;
  }

  #resolve(attempt: FirstAttempt): void {
    this.#caller?.resolve(attempt);
    this.#caller = undefined;
  }

  #ageUs(): number {
    return Math.round((performance.now() - this.#called) * 1000);
  }
}

export class LocalCalls {
  /** Asked before each call: whether the holder takes local calls. */
  areTaken = (): boolean => false;
  readonly #context: OwnerContext;
  readonly #runs: RunIntake;
  /** Their numbers are negative, so that they differ from those of the holder's runs. */
  readonly #open = new Map<number, LocalCall>();
  #number = 0;
  /** The calls that were made in this iteration of the event loop. */
  #due: LocalCall[] = [];
  /** The async context in which lines are read. A method must not see its caller's, since it would not on another process. */
  #origin: AsyncResource | undefined;
  #timer: NodeJS.Timeout | undefined;
  #timerAt = Number.POSITIVE_INFINITY;

  constructor(context: OwnerContext, runs: RunIntake) {
    this.#context = context;
    this.#runs = runs;
  }

  onConnected(): void {
    this.#origin = new AsyncResource("leasehold");
  }

  /** Makes the first attempt of a call, unless that must go through the holder. */
  begin(line: Call): Promise<FirstAttempt> | undefined {
    const { membership, store } = this.#context;
    if (!store.connected || !this.areTaken() || !this.#origin || this.#open.size >= MAX_LOCAL_CALLS) return undefined;
    // The holder looks a key's outcome up, measures the time of a task's call, and refuses held work.
    const isHeld = this.#context.holds.hasMethod(line);
    if (line.idempotency_key !== undefined || line.attempt !== undefined || isHeld) return undefined;
    const held = membership.admitting(membership.shardOf(line.key));
    if (!held) return undefined;

    const { kind, key, method, args, holds, background, trace } = line;
    const run = --this.#number;
    const runLine: RunLine = {
      type: "run",
      run,
      kind,
      key,
      epoch: held.offered,
      method,
      args,
      holds,
      background,
      trace,
    };
    const call = new LocalCall(this.#context, runLine, line.timeout_ms);
    this.#open.set(run, call);

    // The event loop must turn before the run begins. Otherwise a loop of calls that store nothing would block it.
    if (this.#due.push(call) === 1) this.#origin.runInAsyncScope(() => setImmediate(() => this.#queueDue()));
    return heldBack(call.ended);
  }

  onUnsettled({ call, id }: Unsettled): void {
    const open = this.#open.get(call);
    if (open) open.id = id;
  }

  #queueDue(): void {
    const due = this.#due;
    this.#due = [];
    for (const call of due) {
      this.#lookAt(call.beginBy);
      this.#runs.onLocalCall(call, this.#end);
    }
  }

  readonly #end = (call: LocalCall, end: RunEnd): void => {
    this.#open.delete(call.line.run);
    if (this.#open.size === 0) this.#stopTimer();
    call.end(end);
  };

  /** Makes sure that deadlines are checked at `time`. One timer serves all calls. */
  #lookAt(time: number): void {
    if (time >= this.#timerAt) return;
    this.#stopTimer();
    this.#timerAt = time;
    this.#timer = setTimeout(() => this.#checkDeadlines(), Math.max(1, Math.ceil(time - performance.now())));
  }

  #stopTimer(): void {
    clearTimeout(this.#timer);
    this.#timerAt = Number.POSITIVE_INFINITY;
  }

  #checkDeadlines(): void {
    this.#stopTimer();
    const time = performance.now();
    for (const call of this.#open.values()) {
      if (time < call.beginBy) {
        this.#lookAt(call.beginBy);
      } else if (call.deadline === undefined) {
        // The margin counts from now, since the answer to its commit may be unread after a blocked event loop.
        call.deadline = time + call.marginMs;
        this.#lookAt(call.deadline);
        this.#runs.onWithdraw(call.line.run);
      } else if (time < call.deadline) {
        this.#lookAt(call.deadline);
      } else {
        call.answerUnknown("it has not ended within its timeout");
      }
    }
  }
}
