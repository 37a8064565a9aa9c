/**
 * Sends requests about objects to the holder, and matches its answers with them.
 *
 * The holder does the database work, and finds the owners of other objects. This side limits how many requests are
 * under way, and fails those that get no answer. A `Channel` carries the lines, or the testkit does.
 */

import { heldBack, unscoped } from "../core/scope.js";
import type { Logger } from "../core/service.js";
import { Changes, InFlight } from "../core/waiting.js";
import type { Failure } from "../core/wire.js";
import {
  AttemptEnded,
  ConstraintViolated,
  CursorLost,
  isCursorLoss,
  isObjectErrorCode,
  NotFound,
  NotRun,
  ObjectError,
  OutcomeUnknown,
  ResultErased,
  TableUnavailable,
} from "./errors.js";
import type { Answer, Answers, Notice, Outgoing, Question, Unnumbered } from "./wire.js";

/** How much longer than a request's timeout the holder may take to answer. */
const ANSWER_MARGIN_MS = 2000;
/** How long the holder lets a long poll wait, beyond its timeout. */
const LONG_POLL_MS = 20_000;
const TICK_MS = 100;
export const MAX_UNDER_WAY = 16_384;
/**
 * Calls and reads are refused once this many requests are under way. It is below `MAX_UNDER_WAY`, to leave room for the
 * loads and commits that those calls need in order to finish.
 */
const MAX_UNDER_WAY_FOR_CALLS = 12_288;

/** Sends a line, or returns `false` if too much earlier output is unsent. A notice is never refused. */
export type Write = (line: Outgoing) => boolean;

interface Pending {
  readonly type: Question["type"];
  /** Whether `endPolls` fails the request. */
  readonly endsAtStop: boolean;
  readonly isPoll: boolean;
  readonly withinMs: number;
  /** The value of `#ticks` after which the request is overdue. */
  readonly lastTick: number;
  resolve(answer: Answer): void;
  reject(error: unknown): void;
}

export class Store {
  readonly timeoutMs: number;
  /** Whether the store is closed for good, so that no connection will follow. */
  closed = false;
  /** Whether this process has left. Followers and watchers must then end, so that their streams let the server stop. */
  hasLeft = false;
  /** Called when the holder has missed the deadline of a request. */
  onOverdue: (() => void) | undefined;
  readonly #logger: Logger;
  readonly #pending = new InFlight<Pending>();
  /**
   * The calls and emits of attempts. They wait without a deadline, so they must not use up the limit of other requests.
   */
  readonly #attemptCalls = new InFlight<Pending>();
  readonly #reconnected = new Changes();
  #waiting = 0;
  #write: Write | undefined;
  #line = 0;
  /**
   * Deadlines are counted in timer runs, not in time. So a blocked event loop does not make a request overdue before
   * its answer can be read.
   */
  #ticks = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(logger: Logger, timeoutMs = 10_000) {
    this.#logger = logger;
    this.timeoutMs = timeoutMs;
  }

  get connected(): boolean {
    return this.#write !== undefined;
  }

  get hasRequests(): boolean {
    return this.#pending.size + this.#attemptCalls.size > 0;
  }

  /** Whether a request is under way that must end soon. Long polls and the requests of attempts may wait for ever. */
  get awaitsAnswer(): boolean {
    for (const pending of this.#pending.values()) if (!pending.isPoll) return true;
    return false;
  }

  connect(write: Write): void {
    this.#write = write;
    this.#reconnected.notify();
  }

  disconnect(): void {
    this.#write = undefined;
    for (const requests of [this.#pending, this.#attemptCalls]) {
      for (const { type, reject } of requests.takeAll()) reject(unanswered(type, "the connection to the holder broke"));
    }
  }

  endPolls(): void {
    this.hasLeft = true;
    for (const { endsAtStop, type, reject } of this.#pending.values()) {
      if (endsAtStop) reject(unanswered(type, "this process has left"));
    }
  }

  close(): void {
    this.hasLeft = true;
    this.closed = true;
    this.disconnect();
    this.#reconnected.notify();
  }

  /** Waits for the next connection, for `timeoutMs` at most. */
  async reconnection(timeoutMs = this.timeoutMs): Promise<void> {
    if (this.closed) return;
    if (this.#waiting >= MAX_UNDER_WAY) throw new NotRun("OVERLOADED", "too many requests wait for the holder");
    this.#waiting++;
    await this.#reconnected.next(timeoutMs);
    this.#waiting--;
  }

  /**
   * Sends `question` at once or fails. It never waits to send, so a check of the lease just before the call still
   * holds.
   * @param abandon Aborting it gives up a read, and tells the holder so.
   */
  ask<Q extends Question>(question: Q, abandon?: AbortSignal): Promise<Answers[Q["type"]]> {
    abandon?.throwIfAborted();

    const line = ++this.#line;
    const asked = new Promise<Answer>((resolve, reject) => {
      this.#send(question, line);

      const withinMs = this.#timeoutOf(question) + ANSWER_MARGIN_MS;
      const lastTick = this.#ticks + Math.ceil(withinMs / TICK_MS);
      // The first read of an output is no long poll, but may also wait long for its owner.
      const endsAtStop = isPoll(question) || "output" in question;
      const pending = {
        type: question.type,
        endsAtStop,
        isPoll: isPoll(question),
        withinMs,
        lastTick,
        resolve,
        reject,
      };
      this.#requestsLike(question).set(line, pending);
      this.#timer ??= unscoped(() => setInterval(() => this.#tick(), TICK_MS).unref());
    }) as Promise<Answers[Q["type"]]>;

    const answer = isPoll(question) ? asked : heldBack(asked);
    if (!abandon) return answer;

    const giveUp = (): void => {
      this.#pending.get(line)?.reject(abandon.reason);
      if (this.#pending.take(line)) this.tell({ type: "abandon", request: line });
    };
    abandon.addEventListener("abort", giveUp);
    return answer.finally(() => abandon.removeEventListener("abort", giveUp));
  }

  /**
   * Sends a line that gets no answer. Without a connection the line is dropped. That is safe, because alarms and runs
   * start afresh on the next connection.
   */
  tell(notice: Notice): void {
    this.#write?.({ line: ++this.#line, ...notice });
  }

  /** Like `tell`, for a line without a number. */
  tellUnnumbered(line: Unnumbered): void {
    this.#write?.(line);
  }

  receive(answer: Answer | Failure): void {
    const { to = 0 } = answer;
    const pending = this.#pending.take(to) ?? this.#attemptCalls.take(to);
    if (answer.type !== "error") pending?.resolve(answer);
    else if (pending) pending.reject(errorIn(answer, pending.type));
    else this.#logger.warn(`leasehold: the holder failed a request about objects: ${answer.message}`);
  }

  #send(question: Question, line: number): void {
    if (!this.#write) throw new ObjectError("STORE_UNAVAILABLE", "the holder cannot be reached");

    const isLocal = "epoch" in question;
    const max = isLocal || question.type === "attempt_call" ? MAX_UNDER_WAY : MAX_UNDER_WAY_FOR_CALLS;
    // An `emit` needs no limit here, because each attempt waits for one at most.
    const hasRoom = question.type === "emit" || this.#requestsLike(question).size < max;
    if (hasRoom && this.#write({ line, ...question })) return;
    if (isLocal) throw new ObjectError("OVERLOADED", "too many loads and commits wait for the database");
    throw new NotRun("OVERLOADED", "too many calls and reads are under way in this process");
  }

  #requestsLike({ type }: Question): InFlight<Pending> {
    return isOfAttempt(type) ? this.#attemptCalls : this.#pending;
  }

  #timeoutOf(question: Question): number {
    if ("epoch" in question) return this.timeoutMs;
    if (!("timeout_ms" in question)) return Number.POSITIVE_INFINITY;
    return question.timeout_ms + (isPoll(question) ? LONG_POLL_MS : 0);
  }

  #tick(): void {
    this.#ticks++;
    for (const [line, { type, withinMs, lastTick, reject }] of this.#pending.entries()) {
      if (lastTick >= this.#ticks) continue;
      this.#pending.take(line);
      reject(unanswered(type, `the holder did not answer within ${withinMs} ms`));
      this.onOverdue?.();
    }

    if (this.#pending.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}

function isPoll(question: Question): boolean {
  return "seen" in question || "wait" in question;
}

function isOfAttempt(type: Question["type"]): boolean {
  return type === "attempt_call" || type === "emit";
}

function isReading(type: Question["type"]): boolean {
  return type === "read" || type === "page" || type === "follow" || type === "keys";
}

/** The error to throw when the holder has failed a request of this `type`. */
function errorIn(failure: Failure, type: Question["type"]): ObjectError {
  const { too_large: tooLarge, held, field } = failure;
  return errorOfCode(failure, type).withFacts({ tooLarge, held, field });
}

function errorOfCode(failure: Failure, type: Question["type"]): ObjectError {
  const { code, message, violation } = failure;
  if (code === "CONSTRAINT_VIOLATED" && violation) return new ConstraintViolated(message, violation);
  if (code === "TABLE_UNAVAILABLE") return new TableUnavailable(message);
  if (code === "RESULT_ERASED") return new ResultErased(message);
  if (isCursorLoss(code)) return new CursorLost(code, message);
  if (type === "follow" && code === "NOT_FOUND") return new NotFound(message);
  if (type === "attempt_call" && code !== "ATTEMPT_ENDED") return errorOfCode(failure, "call");
  if (code === "OUTCOME_UNKNOWN" || !isObjectErrorCode(code)) return unanswered(type, message);
  return type === "call" || isReading(type) ? new NotRun(code, message) : new ObjectError(code, message);
}

/** The error for a request that got no answer. If the request could have changed something, its outcome is unknown. */
function unanswered(type: Question["type"], why: string): ObjectError {
  if (isOfAttempt(type)) return new AttemptEnded(why);
  if (type === "commit" || type === "operate" || type === "call" || type === "serve") return new OutcomeUnknown(why);
  return isReading(type) ? new NotRun("UNREACHABLE", why) : new ObjectError("STORE_UNAVAILABLE", why);
}
