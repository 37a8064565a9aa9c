/** One call or message that the holder has asked this executor to run, from its `run` line to its `ran` line. */

import { inspect } from "node:util";
import { describe, LeaseOver, QuotaError } from "../../core/errors.js";
import { inBlock } from "../../core/scope.js";
import { NotMine } from "../../responses/not-mine.js";
import type { Access } from "./access.js";
import type { MethodDefinition } from "../definitions/definition.js";
import { type Cause, Draft, type Effect } from "./draft.js";
import { hasCode, ObjectError, type ObjectErrorCode, Rejected } from "../errors.js";
import type { LocalKind } from "./local.js";
import type { TurnCounts } from "./metrics.js";
import type { Row } from "./object.js";
import type { Job } from "./scheduler.js";
import { type RunTrace, traceRun } from "../traces.js";
import type { Refusal, RunLine, Verdict } from "../wire.js";

const MAX_MESSAGE_LENGTH = 2000;
/** These come from the turn's own statements, so they are no outcome of the method. */
const NOT_RUN = ["INVALID_FIELD", "INVALID_STATE", "TURN_CANCELLED"] as const;

/** How the method ended. Nobody may learn of it before the commit. */
export interface Attempt {
  readonly verdict: Verdict;
  /** Set if the method returned. */
  readonly effect?: Effect;
  /** What it threw, unless that was a rejection. */
  readonly failure?: { readonly error: unknown };
}

export interface RunSetup {
  readonly kind: LocalKind<unknown>;
  readonly method: MethodDefinition;
  /** If they are decoded already. */
  readonly args: unknown[] | undefined;
  readonly trace: RunTrace | undefined;
  /** Sends the `ran` line. A successor has none. */
  readonly reply?: (run: MethodRun, verdict: Verdict) => void;
}

export class MethodRun {
  readonly line: RunLine;
  readonly kind: LocalKind<unknown>;
  readonly method: MethodDefinition;
  readonly trace: RunTrace | undefined;
  /** Set for a message or a timer. */
  readonly job: Job | undefined;
  /** Set once its shard has admitted it. */
  access: Access | undefined;
  /** From `begun` on, only its batch answers it. */
  stage: "waiting" | "begun" | "answered" = "waiting";
  /** Whether a commit that it shared was refused. */
  isAlone = false;
  /** Whether the holder has confirmed a commit with its changes. */
  isCommitted = false;
  readonly #reply: RunSetup["reply"];
  /** Unset once the method has had them, and may have changed them. */
  #args: unknown[] | undefined;
  #interruption: Refusal | undefined;

  constructor(line: RunLine, { kind, method, args, trace, reply }: RunSetup) {
    this.line = line;
    this.kind = kind;
    this.method = method;
    this.trace = trace;
    this.job = line.message ? kind.context.scheduler.job(method.fullName, line.due) : undefined;
    this.#args = args;
    this.#reply = reply;
  }

  /** Whether it only follows a message in its commit, and so has no place in a queue. */
  get isSuccessor(): boolean {
    return this.#reply === undefined;
  }

  /** They end before the first that cannot share a commit. */
  *successors(): Generator<MethodRun, void, undefined> {
    const { successors = [], trace: _, ...first } = this.line;
    for (const successor of successors) {
      const method = this.method.kind.methods.get(successor.method);
      if (!method || method.isAsync) return;
      const line = { ...first, ...successor };
      yield new MethodRun(line, { kind: this.kind, method, args: undefined, trace: traceRun(line) });
    }
  }

  /** Refuses it if it waits. If it has begun, this counts only should it have to wait again. */
  interrupt(refusal: Refusal): void {
    this.#interruption ??= refusal;
    if (this.stage === "waiting") this.answer(refusal, "refused");
  }

  /** Its attempt is forgotten, and it keeps its place in the queue. A successor is left to a later delivery. */
  waitAgain(): void {
    this.stage = "waiting";
    if (this.isSuccessor) this.trace?.end({ code: "WITHDRAWN", message: "it is left to a later delivery" });
    else this.trace?.step("wait");
    if (this.#interruption) this.answer(this.#interruption, "refused");
  }

  answer(verdict: Verdict, outcome: keyof TurnCounts, failure?: Attempt["failure"]): void {
    this.stage = "answered";
    this.kind.turns[outcome]++;
    this.#reply?.(this, verdict);
    this.trace?.end(verdict, failure);
    this.job?.end();
    this.access?.end();
    if (!failure || "code" in verdict) return;
    const what = `${this.method.fullName} of ${JSON.stringify(this.line.key)}`;
    this.kind.context.logger.error(`leasehold: ${what} failed: ${inspect(failure.error)}`);
  }

  /** Runs the method on its own copy of `row`. Only an async method gives a promise. */
  attempt(access: Access, row: Row): Attempt | Promise<Attempt> {
    return this.job ? this.job.run(this.method.isAsync, () => this.#attempt(access, row)) : this.#attempt(access, row);
  }

  #attempt(access: Access, row: Row): Attempt | Promise<Attempt> {
    const { line, method, trace } = this;
    this.stage = "begun";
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
      return thrown(error);
    }
  }

  async #awaited(access: Access, draft: Draft<unknown>, running: Promise<unknown>): Promise<Attempt> {
    try {
      return this.#returned(draft, await access.wait(running));
    } catch (error) {
      draft.close();
      return thrown(error);
    }
  }

  #returned(draft: Draft<unknown>, value: unknown): Attempt {
    const effect = draft.finish();
    const result = this.method.encodeResult(value, this.kind.encoding.warnings);
    return { effect, verdict: { outcome: `{"result":${result}}` } };
  }
}

export function refusalFor(error: unknown): Refusal {
  return { code: error instanceof ObjectError ? error.reason : "INVALID_STATE", message: messageOf(error) };
}

/** The refusal's code, if `error` is no outcome. An idempotency key must not keep an error of ours that says "try again". */
function refusalCodeOf(error: unknown): ObjectErrorCode | undefined {
  if (error instanceof ObjectError) return error.retryAfterMs || hasCode(error, ...NOT_RUN) ? error.reason : undefined;
  if (error instanceof QuotaError)
    return error.retryAfterMs !== undefined || error.code === "QUOTA_LOST" ? "OVERLOADED" : undefined;
  if (error instanceof NotMine) return error.reason === "INVALID_FIELD" ? undefined : "UNREACHABLE";
  return error instanceof LeaseOver ? "UNREACHABLE" : undefined;
}

function thrown(error: unknown): Attempt {
  const [code, message] = [refusalCodeOf(error), messageOf(error)];
  if (code) return { verdict: { code, message }, failure: { error } };
  if (error instanceof Rejected) {
    return { verdict: { outcome: JSON.stringify({ rejected: { code: cut(error.code), message } }) } };
  }
  const name = cut(error instanceof Error ? String(error.name) : "Error");
  return { verdict: { outcome: JSON.stringify({ error: { name, message } }) }, failure: { error } };
}

function messageOf(error: unknown): string {
  return cut(error instanceof Error ? String(error.message) : describe(error));
}

function cut(text: string): string {
  return text.slice(0, MAX_MESSAGE_LENGTH).toWellFormed();
}
