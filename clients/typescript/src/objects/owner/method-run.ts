/**
 * A "run": one call or message that this executor executes, for the holder or as a local call.
 *
 * It begins with a `run` line, waits for its key's turn, is executed in a `Batch`, and ends with a verdict. That is
 * either an outcome (the method's result, rejection or error), or a refusal, which is not stored.
 */

import { inspect } from "node:util";
import { LeaseOver, QuotaError, readable } from "../../core/errors.js";
import { inBlock } from "../../core/scope.js";
import type { Code } from "../../core/watch/code.js";
import { NotMine } from "../../responses/not-mine.js";
import type { MethodDefinition } from "../definitions/definition.js";
import { hasCode, ObjectError, plainDataOf, type Reason, Rejected } from "../errors.js";
import { type RunTrace, traceRun } from "../traces.js";
import { type Encoded, type Encoding, encoded } from "../values/encoding.js";
import {
  type Completed,
  DELETED_CODE,
  MIGRATE_METHOD,
  NOT_FOUND_CODE,
  type Refusal,
  type RunLine,
  type Verdict,
  WOULD_MIGRATE_METHOD,
} from "../wire.js";
import type { Access } from "./access.js";
import { type Cause, Draft, type Effect } from "./draft.js";
import type { LocalKind } from "./local.js";
import type { LocalCall } from "./local-calls.js";
import type { TurnCounts } from "./metrics.js";
import type { Row } from "./object.js";
import type { Job } from "./scheduler.js";
import { refusalFor, rejected, returned, thrown } from "./verdicts.js";

/** Errors with these codes come from Leasehold's own checks during the turn. They are refusals, not outcomes. */
const NOT_RUN = ["INVALID_FIELD", "INVALID_STATE", "TURN_CANCELLED"] as const;

export const WITHDRAWN: Refusal = { code: "WITHDRAWN", message: "it was withdrawn before it began" };

/** How the method ended. Nobody may learn of it before the commit. */
export interface Execution {
  readonly verdict: Verdict;
  /** Set if the method returned. */
  readonly effect?: Effect;
  /** What the method threw, unless that was a rejection. */
  readonly failure?: { readonly error: unknown };
}

export interface RunSetup {
  readonly kind: LocalKind<unknown>;
  readonly method: MethodDefinition;
  /** The arguments, if they are decoded already. */
  readonly args: unknown[] | undefined;
  readonly trace: RunTrace | undefined;
  /** Passes the verdict on. A successor has no `reply`. */
  readonly reply?: (run: MethodRun, verdict: Verdict, turn: keyof TurnCounts) => void;
  readonly local?: LocalCall;
}

export class MethodRun {
  readonly line: RunLine;
  readonly kind: LocalKind<unknown>;
  readonly method: MethodDefinition;
  readonly trace: RunTrace | undefined;
  /** The scheduler's job. Only a message or a timer has one. */
  readonly job: Job | undefined;
  /** The run's access to its object, once its shard has admitted it. */
  access: Access | undefined;
  /** Once the run has `begun`, only its batch answers it. */
  stage: "waiting" | "begun" | "answered" = "waiting";
  /** Whether the run must get a commit of its own, because a commit that it shared has failed. */
  isAlone = false;
  /** Whether the holder has confirmed a commit with this run's changes. */
  isCommitted = false;
  readonly #reply: RunSetup["reply"];
  readonly #local: LocalCall | undefined;
  /** The decoded arguments. They are used only once, because the method may change them. */
  #args: unknown[] | undefined;
  #interruption: Refusal | undefined;
  #began: number | undefined;

  constructor(line: RunLine, { kind, method, args, trace, reply, local }: RunSetup) {
    this.line = line;
    this.kind = kind;
    this.method = method;
    this.trace = trace;
    this.job = line.message ? kind.context.scheduler.job(method.fullName, line.due) : undefined;
    this.#args = args;
    this.#reply = reply;
    this.#local = local;
  }

  /** A call may not once its caller has stopped waiting. A busy loop learns of its withdrawal late. */
  get mayBegin(): boolean {
    if (this.#local) return this.#local.mayBegin;
    return this.line.begin_by === undefined || Date.now() <= this.line.begin_by;
  }

  /** Whether the run is a later message that came attached to another's `run` line. It has no place in a queue. */
  get isSuccessor(): boolean {
    return this.#reply === undefined;
  }

  /**
   * Whether the run is for a stored message or timer, which only a commit removes. Nobody reads such a run's result.
   */
  get consumesMessage(): boolean {
    return Boolean(this.line.message) && this.method !== this.method.kind.migration;
  }

  /**
   * The time since the run's last execution began. The holder's metrics count the rest of the call's time as waiting.
   */
  get elapsedUs(): number | undefined {
    return this.#began === undefined ? undefined : Math.round((performance.now() - this.#began) * 1000);
  }

  /** The run's entry among the runs of a commit. */
  addToCommit(outcome: string): Completed {
    if (this.#local) return this.#local.addToCommit(outcome, this.elapsedUs);
    return { run: this.line.run, outcome, elapsed_us: this.elapsedUs };
  }

  /** The runs of the messages that are attached to this one, up to the first that cannot share a commit. */
  *successors(): Generator<MethodRun, void, undefined> {
    const { successors = [], trace: _, ...first } = this.line;
    for (const successor of successors) {
      const method = this.method.kind.methods.get(successor.method);
      if (!method || method.isAsync) return;
      const line = { ...first, ...successor };
      yield new MethodRun(line, { kind: this.kind, method, args: undefined, trace: traceRun(line) });
    }
  }

  /** Refuses the run if it is waiting. If it has begun, the refusal takes effect only if it has to wait again. */
  interrupt(refusal: Refusal): void {
    this.#interruption ??= refusal;
    if (this.stage === "waiting") this.answer(refusal, "refused");
  }

  /** Drops the run's execution. It keeps its place in the queue. A successor has none, and is delivered again later. */
  waitAgain(): void {
    this.stage = "waiting";
    if (this.isSuccessor) this.trace?.end({ code: "WITHDRAWN", message: "it is left to a later delivery" });
    else this.trace?.step("wait");
    if (this.#interruption) this.answer(this.#interruption, "refused");
  }

  answer(verdict: Verdict, outcome: keyof TurnCounts, failure?: Execution["failure"]): void {
    this.stage = "answered";
    this.kind.turns[outcome]++;
    this.#reply?.(this, verdict, outcome);
    this.trace?.end(verdict, failure);
    this.job?.end();
    this.access?.end();

    if (!failure || "code" in verdict) return;
    const what = `${this.method.fullName} of ${JSON.stringify(this.line.key)}`;
    this.kind.context.logger.error(`leasehold: ${what} failed: ${inspect(failure.error)}`);
  }

  /** Runs the method on its own copy of `row`. Only an async method gives a promise. */
  execute(access: Access, row: Row): Execution | Promise<Execution> {
    const { job, line, method, kind } = this;
    const { watch, stopwatches } = kind.context;
    const role = line.message || line.background ? "background" : "method";
    const code: Code = { kind: line.kind, key: line.key, name: line.method, role };
    const execute = (): Execution | Promise<Execution> => watch.run(code, () => this.#execute(access, row));

    if (line.timed) return stopwatches.time(line.run, method.isAsync, execute);
    return job ? job.run(method.isAsync, execute) : execute();
  }

  #execute(access: Access, row: Row): Execution | Promise<Execution> {
    const { line, method, trace } = this;
    this.stage = "begun";
    this.#began = performance.now();
    access.until = "half the grace";
    trace?.step("method");
    const cause: Cause = {
      sharesCommit: !method.isAsync,
      isMessage: Boolean(line.message),
      due: line.due,
      traceparent: trace?.traceparent,
    };

    let draft: Draft<unknown> | undefined;
    try {
      const args = this.#args ?? method.decodeArguments(line.args);
      this.#args = undefined;

      // The runs of `objects migrate` have no body.
      if (line.method === MIGRATE_METHOD) return migrate(access, this.kind, row);
      if (line.method === WOULD_MIGRATE_METHOD) return wouldMigrate(this.kind, row, args[0] as string[]);
      if (method.mustExist && !row.state) throw notFound(line);
      if (line.precedes_deletion && !method.creates && !row.state) {
        throw new Rejected("the object was deleted after this was sent", { code: DELETED_CODE });
      }

      draft = new Draft(access, this.kind, row, cause);
      const { held } = access.object.shard;
      const body = (): unknown => method.body(draft, ...args);
      held.addCost(1);
      const value = inBlock(held, trace ? () => trace.within(body) : body);

      if (method.isAsync) return this.#awaited(access, draft, value as Promise<unknown>);
      if (!(value instanceof Promise)) return this.#returned(draft, value);
      throw new TypeError(`${method.fullName} returned a promise; declare it async`);
    } catch (error) {
      draft?.close();
      return this.#threw(readable(error));
    }
  }

  async #awaited(access: Access, draft: Draft<unknown>, running: Promise<unknown>): Promise<Execution> {
    try {
      return this.#returned(draft, await access.wait(running));
    } catch (error) {
      draft.close();
      return this.#threw(readable(error));
    }
  }

  #returned(draft: Draft<unknown>, value: unknown): Execution {
    const effect = draft.finish();
    const result = this.consumesMessage ? "null" : this.method.encodeResult(value);
    return { effect, verdict: returned(result) };
  }

  #threw(error: unknown): Execution {
    if (!(error instanceof Rejected)) return failed(error, this.consumesMessage);

    const plainData = plainDataOf(error);
    if (this.consumesMessage || plainData === undefined) return { verdict: rejected(error) };

    try {
      const data = this.method.encodeRefusal(plainData);
      return { verdict: rejected(error, data) };
    } catch (fault) {
      return failed(fault, false);
    }
  }
}

/**
 * The code with which the run is refused, or nothing if `error` is the method's own outcome.
 *
 * An outcome is stored under the idempotency key. An error of Leasehold that means "try again" must not be stored
 * there.
 */
function refusalCodeOf(error: unknown): Reason | undefined {
  if (error instanceof ObjectError) {
    const isRefusal = error.retryAfterMs || hasCode(error, ...NOT_RUN);
    return isRefusal ? error.reason : undefined;
  }
  if (error instanceof QuotaError) {
    const isRefusal = error.retryAfterMs !== undefined || error.code === "QUOTA_LOST";
    return isRefusal ? "OVERLOADED" : undefined;
  }
  if (error instanceof NotMine) return error.reason === "INVALID_FIELD" ? undefined : "UNREACHABLE";
  return error instanceof LeaseOver ? "UNREACHABLE" : undefined;
}

function failed(error: unknown, withEvidence: boolean): Execution {
  const code = refusalCodeOf(error);
  if (code) return { verdict: { ...refusalFor(error), code }, failure: { error } };
  return { verdict: thrown(error, { withEvidence }), failure: { error } };
}

function notFound({ kind, key }: RunLine): Rejected {
  return new Rejected(`${kind} ${JSON.stringify(key)} does not exist`, { code: NOT_FOUND_CODE });
}

/** The turn of `objects migrate`, which stores the state as this code reads it. It creates no object. */
function migrate({ object }: Access, kind: LocalKind<unknown>, row: Row): Execution {
  const { encoding } = kind;
  // Decode first. That throws if the state is unreadable even after `migrate`, which the operator must learn.
  if (row.state) object.decode(encoding, row.state);
  const state = row.state && encoding.afterMigration(row.state);
  const isWritten = state !== undefined && state !== row.state;
  // Every reader has applied `migrate` and the defaults already, so none of them sees a change.
  const effect = {
    next: { ...row, state },
    writes: isWritten ? kind.withDerivedRows(undefined, object.address.key, state, row.logs) : undefined,
    changesState: false,
    alarmAssigned: false,
    deletes: false,
  };
  return { effect, verdict: returned(String(isWritten)) };
}

/** Says for each of `states` whether it needs a migration, and throws if one cannot be decoded. It stores nothing. */
function wouldMigrate({ encoding }: LocalKind<unknown>, row: Row, states: string[]): Execution {
  const changes = states.map((text) => needsMigration(encoding, encoded("json", text)));
  const effect = { next: row, writes: undefined, changesState: false, alarmAssigned: false, deletes: false };
  return { effect, verdict: returned(JSON.stringify(changes)) };
}

function needsMigration(encoding: Encoding<unknown>, state: Encoded): boolean {
  encoding.decode(state);
  try {
    return encoding.afterMigration(state) !== state;
  } catch {
    // Turns can read it. Only its migration fails, and says why.
    return true;
  }
}
