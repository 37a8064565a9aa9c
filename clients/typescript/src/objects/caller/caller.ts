/**
 * Calls and reads objects wherever they are, for an executor or a worker.
 *
 * Each request goes to this process's holder, which finds the key's owner and retries through moves. Only the first
 * attempt of a call for one of this process's own objects does not.
 */

import { describe } from "../../core/errors.js";
import {
  blockAssignment,
  currentScope,
  currentStopwatch,
  hasOwnRules,
  holdsShard,
  noteCall,
} from "../../core/scope.js";
import type { Violation } from "../../core/wire.js";
import { callOptionsIn, checkKey, checkName } from "../checks.js";
import type { CallOptions, KeysOptions } from "../definitions/api.js";
import { encodeArguments, type MethodDefinition } from "../definitions/definition.js";
import {
  asNotRun,
  ConstraintViolated,
  MethodError,
  NotFound,
  NotRun,
  noted,
  ObjectError,
  OutcomeUnknown,
  Rejected,
  ResultErased,
} from "../errors.js";
import { checkRepeat } from "../idempotency.js";
import type { LocalCalls } from "../owner/local-calls.js";
import type { Pacer } from "../pacer.js";
import { keysRange } from "../ranges.js";
import type { Store } from "../store.js";
import { traceCall } from "../traces.js";
import { fromJsonKeepingDigits, fromJsonWithBytes } from "../values/json.js";
import {
  type Answers,
  type Call,
  CONSTRAINT_CODE,
  type Keys,
  NOT_FOUND_CODE,
  type Outcome,
  type Reading,
  type Rejection,
  type Tried,
} from "../wire.js";
import { Feeds } from "./feed.js";
import { RemoteStates } from "./states.js";

export const DEFAULT_TIMEOUT_MS = 30_000;

export class Caller {
  readonly store: Store;
  readonly pacer: Pacer;
  readonly feeds = new Feeds(this);
  readonly states = new RemoteStates(this);
  readonly #localCalls: LocalCalls | undefined;

  /** A worker has no `localCalls`. */
  constructor(store: Store, pacer: Pacer, localCalls?: LocalCalls) {
    this.#localCalls = localCalls;
    this.store = store;
    this.pacer = pacer;
  }

  /** Calls a method, and returns its result. `method` is only a name if this process has no definition of it. */
  async call(
    kind: string,
    key: string,
    method: MethodDefinition | string,
    args: readonly unknown[],
    { idempotencyKey, timeoutMs = DEFAULT_TIMEOUT_MS }: CallOptions,
  ): Promise<unknown> {
    try {
      const definition = typeof method === "object" ? method : undefined;
      const name = definition?.name ?? checkName("method", method);
      checkKey("key", key);
      const text = definition?.encodeArguments(args) ?? encodeArguments(`${kind}.${name}`, args);

      const line: Call = { type: "call", kind, key, method: name, args: text, timeout_ms: timeoutMs };
      if (idempotencyKey) line.idempotency_key = idempotencyKey;
      if (holdsShard()) line.holds = true;
      if (hasOwnRules()) line.background = true;
      const attempt = currentStopwatch()?.attempt;
      if (attempt) line.attempt = attempt.number;

      checkRepeat(line.idempotency_key);
      enterCall();
      return await traceCall(line, async (trace) => {
        line.trace = trace;
        const first = this.#localCalls?.begin(line);
        if (first !== undefined) {
          const ended = await first;
          const answer = typeof ended === "string" ? { outcome: ended } : await this.#toHolder(line, ended);
          return resultOf(line, answer, definition);
        }

        if (!this.store.connected) line.timeout_ms = await this.#reconnect(timeoutMs);
        return resultOf(line, await this.store.ask(line), definition);
      });
    } catch (error) {
      throw noted(asNotRun(error));
    }
  }

  /** Has the holder answer or repeat a call whose first attempt was made here. */
  async #toHolder(line: Call, tried: Tried): Promise<Answers["call"]> {
    const called = performance.now() - tried.age_us / 1000;
    try {
      if (!this.store.connected) await this.#reconnect(Math.max(1, called + line.timeout_ms - performance.now()));
      const ageUs = Math.round((performance.now() - called) * 1000);
      return await this.store.ask({ ...line, tried: { ...tried, age_us: ageUs } });
    } catch (error) {
      // If the first attempt may have been stored, no later refusal proves that the call has not run.
      const isCertain = error instanceof OutcomeUnknown || error instanceof ResultErased;
      throw tried.id && !isCertain ? new OutcomeUnknown(describe(error)) : error;
    }
  }

  async keys(kind: string, options: KeysOptions): Promise<string[]> {
    try {
      const range = keysRange(options);
      const { timeoutMs = DEFAULT_TIMEOUT_MS } = callOptionsIn({ timeoutMs: options.timeoutMs });
      return (await this.read({ type: "keys", kind, ...range, timeout_ms: timeoutMs })).keys;
    } catch (error) {
      throw noted(asNotRun(error));
    }
  }

  /** Sends a read. If the connection to the holder breaks, it sends the read again until its timeout. */
  async read<Q extends Reading | Keys>(question: Q, abandon?: AbortSignal): Promise<Answers[Q["type"]]> {
    const deadline = performance.now() + question.timeout_ms;
    const attempt = currentStopwatch()?.attempt?.number;

    let leftMs = question.timeout_ms;
    for (;;) {
      if (!this.store.connected) leftMs = await this.#reconnect(leftMs);
      try {
        return await this.store.ask({ ...question, timeout_ms: leftMs, attempt }, abandon);
      } catch (error) {
        leftMs = Math.floor(deadline - performance.now());
        if (this.store.connected || abandon?.aborted || leftMs <= 0) throw error;
      }
    }
  }

  /** Waits until the holder is connected again, and returns what is left of `timeoutMs`. */
  async #reconnect(timeoutMs: number): Promise<number> {
    const deadline = performance.now() + timeoutMs;
    await this.store.reconnection(timeoutMs);
    if (this.store.connected) return Math.max(1, Math.floor(deadline - performance.now()));
    throw new NotRun("UNREACHABLE", this.store.closed ? "this process has left" : "the holder cannot be reached");
  }
}

/**
 * Checks that the running code may make a call, and notes that it has.
 *
 * A turn must not call, because two turns could wait for each other. Once a request has made a call, no refusal may
 * tell its caller that nothing ran.
 */
export function enterCall(): void {
  if (blockAssignment()) {
    throw new ObjectError("NESTED_TURN", "call was used inside a turn, where it could wait for ever; use turn.send");
  }
  const scope = currentScope();
  if (scope?.barred) throw new NotRun("UNREACHABLE", "this request has been refused already");
  noteCall(scope);
}

/** Returns the result in the answer to a call, or throws the error or rejection in it. */
export function resultOf(
  { kind, method: name }: Pick<Call, "kind" | "method">,
  answer: Pick<Answers["call"], "outcome" | "too_large">,
  method: MethodDefinition | undefined,
): unknown {
  let outcome: Outcome;
  try {
    outcome = outcomeIn(answer.outcome);
    if ("result" in outcome) return method ? method.checkResult(outcome.result) : outcome.result;
  } catch (cause) {
    const message = `${kind}.${name} has run, but its result is not accepted here: ${describe(cause)}`;
    throw new ObjectError("INVALID_RESULT", message, { cause });
  }

  if ("error" in outcome) {
    throw new MethodError(outcome.error.name, outcome.error.message).withFacts({ tooLarge: answer.too_large });
  }
  throw errorFor(outcome.rejected, method);
}

function outcomeIn(text: string): Outcome {
  try {
    return fromJsonWithBytes(text) as Outcome;
  } catch (error) {
    // A result with too long an integer is not accepted. A rejection must stay one, since the call has stored nothing.
    const outcome = fromJsonKeepingDigits(text) as Outcome;
    if ("rejected" in outcome) return outcome;
    throw error;
  }
}

function errorFor({ code, message, data }: Rejection, method: MethodDefinition | undefined): ObjectError {
  if (code === NOT_FOUND_CODE) return new NotFound(message);
  if (code === CONSTRAINT_CODE && data) return new ConstraintViolated(message, data as Violation);

  const error = new Rejected(message, { code, data });
  const decoded = method?.decodeRefusal(data);
  return decoded === undefined ? error : error.withDecodedData(decoded);
}
