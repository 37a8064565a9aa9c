/**
 * The rules that the middleware applies to one request and its answer, whether plain or upgraded.
 *
 * A request with a key holds an "entry" in that key's shard, and a hand-over waits for the entry. The exchange releases
 * it once the answer has ended and the listeners' promises have settled. If the shard goes first, the request is "cut":
 * its caller gets an unknown outcome or a broken connection.
 *
 * A refusal promises that nothing ran, so its caller repeats the request elsewhere. The exchange checks that promise
 * before it lets a refusal from the application through.
 *
 * A "subscription" is a request that only waits for updates: a WebSocket, an event stream or a long poll.
 */

import type { IncomingMessage } from "node:http";
import { inspect } from "node:util";
import { LeaseOver } from "../core/errors.js";
import type { OpenCall, StallWait, Watcher } from "../core/interface.js";
import { noShard } from "../core/refusal.js";
import { currentScope, Scope } from "../core/scope.js";
import type { Logger } from "../core/service.js";
import { ERROR_HEADER, type Failure, isFailure } from "../responses/failure.js";
import { NotMine, notMine } from "../responses/not-mine.js";
import { outcomeUnknown, type Problem } from "../responses/problem.js";
import { type Guarded, guard, guardExpress } from "./frameworks.js";
import { HeldOutput } from "./held.js";
import { InvalidKey } from "./keys.js";

const SHARD_HEADER = "leasehold-shard";
/**
 * How long a hand-over waits for a caller that sends nothing. If a quarter of the grace is shorter, that is used
 * instead.
 */
const MAX_SILENCE_MS = 1000;
const LEASE_ENDED = "the lease of its shard ended";
const FAILED: Problem = { status: 500, headers: { "content-type": "text/plain" }, body: "Internal Server Error\n" };

/** The part of a request's entry that the application sees. */
export interface KeyedEntry<S, L> {
  readonly key: string;
  readonly state: S;
  readonly lease: L;
}

/** The executor as it was when a request arrived. */
export interface Receiver {
  /** The executor's id. */
  readonly memberId: string;
  readonly graceMs: number;
  readonly logger: Logger;
}

export abstract class Exchange<S, L> implements Watcher, Guarded {
  readonly request: IncomingMessage;
  readonly receiver: Receiver;
  readonly scope = new Scope();
  /** Whether the request is a GET that only waits for updates. */
  isLongPoll = false;
  /** Whether the shard is going or the server is closing. */
  protected isEnding = false;
  /** Whether the middleware has ended the request, so that the application must get no more input. */
  protected isCut = false;
  #call: OpenCall<S, L> | undefined;
  /** It is set together with `#call`. */
  #stall: StallWait | undefined;
  #key = "";
  #released = false;
  /**
   * How many things the entry still waits for: the answer, held output, and each promise that a listener has returned.
   */
  #pending = 1;
  #answered = false;
  #timers: NodeJS.Timeout[] = [];
  #heldOutput: HeldOutput | undefined;

  constructor(request: IncomingMessage, receiver: Receiver) {
    this.request = request;
    this.receiver = receiver;
    guard(request, this);
  }

  /** Answers in the application's place, or breaks its answer if that has begun. Its later output is dropped. */
  abstract answer(problem: Problem): void;

  /** Ends the request if it is a subscription, in the way that makes its client connect again. */
  protected abstract endSubscription(): void;

  /**
   * The last bytes to send if the shard turns out to be lost, such as a response or a close frame. Returns nothing if
   * the connection can only be broken at this point. `unknown` is the response that reports an unknown outcome.
   */
  protected abstract outputOnLoss(unknown: Problem): string | Buffer | undefined;

  /**
   * Lets the request wait for the holder's decision after the event loop was blocked. It is set only while the request
   * holds its entry.
   */
  protected get stall(): StallWait | undefined {
    return this.#released ? undefined : this.#stall;
  }

  protected get holdsEntry(): boolean {
    return this.#call !== undefined && !this.#released;
  }

  protected get silenceMs(): number {
    return Math.min(MAX_SILENCE_MS, this.receiver.graceMs / 4);
  }

  /** Takes over the entry of the request's key. Returns whether the application may begin. */
  hold(key: string, call: OpenCall<S, L>, stall: StallWait): boolean {
    this.#key = key;
    this.#call = call;
    this.#stall = stall;
    if (this.request.socket.destroyed || this.isCut) this.release();
    else call.held.watch(this);
    return this.holdsEntry && !this.isCut;
  }

  /** Passes the request to the application. */
  begin(callListeners: () => void): void {
    this.scope.begin();
    callListeners();
    guardExpress(this.request);
  }

  whenDecided(step: () => void): void {
    if (this.#stall) this.#stall.whenDecided(step);
    else step();
  }

  mayGoOn(): boolean {
    const held = this.#call?.held;

    // After a stall, Fastify cannot wait for the holder's answer. So its handler runs, and its output is held back.
    if (held && this.#stall?.mustWait() && !held.over.aborted) return !this.isCut;

    this.checkLease();
    if (this.isCut) return false;
    if (!held || !this.#released) return true;

    // The entry is released, so a flush would not wait for this request. It may go on only until a hand-over begins.
    return held.admits && held.check();
  }

  entry(): KeyedEntry<S, L> | undefined {
    if (!this.#call) return undefined;
    const { held, lease, state } = this.#call;
    if (!held.check()) throw held.over.reason;
    if (held.admits || this.holdsEntry || currentScope()?.holds(held)) return { key: this.#key, state, lease };
    throw new LeaseOver("HANDED_OVER");
  }

  /** Keeps the entry until a listener's promise has settled. */
  waitFor(result: unknown): void {
    if (typeof (result as PromiseLike<unknown> | undefined)?.then !== "function") return;
    this.#pending++;
    Promise.resolve(result)
      .catch((error) => this.fail(error))
      .finally(() => this.#settle());
  }

  /** Answers a request whose listener, or the middleware itself, has thrown `error`. */
  fail(error: unknown): void {
    if (error instanceof InvalidKey) {
      this.answer(error.problem);
      return;
    }
    if (error instanceof NotMine && !this.scope.entered) {
      this.answer(this.substitute(error.status, (name) => error.headers[name], error) ?? error);
      return;
    }

    this.checkOutput();
    if (isFailure(error)) {
      this.answer(this.#report(error));
      return;
    }

    // A handler that stops because its shard is going has not failed, so that is not logged.
    const isInterruption = error instanceof LeaseOver || (error instanceof Error && error.name === "AbortError");
    if (!(isInterruption && this.isEnding)) this.log("error", `failed: ${inspect(error)}`);
    this.answer(FAILED);
  }

  onServerClosing(): void {
    this.isEnding = true;
    this.endSubscription();
  }

  /** Ends a subscription at once. Any other request gets `leftMs` to finish, and is then cut. */
  onHandOver(leftMs: number): void {
    this.isEnding = true;
    this.after(leftMs, () => {
      const advice = this.request.method === "GET" ? "; if it is a long poll, set the option isLongPoll" : "";
      this.log("warn", `held up the hand-over of ${this.#call?.held} for too long, and is cut${advice}`);
      this.cut("it outlasted the hand-over of its shard");
    });

    // A live object has its own entry, and closes its connections once they have heard its last save.
    if (this.scope.isLive) this.answered();
    else this.endSubscription();
  }

  onLeaseOver(): void {
    this.#heldOutput?.drop();
    this.#heldOutput = undefined;
    this.isEnding = true;
    this.endSubscription();
    this.cut(LEASE_ENDED);
  }

  /** Reads the clock. If the lease is over, the request is cut when this returns. */
  protected checkLease(): void {
    if (this.#released) return;
    const isOver = this.#call?.held.check() === false;
    // If `check` has just ended the lease, it has called `onLeaseOver` already, which released the entry.
    if (isOver && !this.#released) this.onLeaseOver();
  }

  /**
   * Call this before any output. It is like `checkLease`, but after a stall it holds the output until the holder
   * answers.
   */
  protected checkOutput(): void {
    const { stall } = this;
    if (!stall?.mustWait() || this.#released) this.checkLease();
    else if (!this.#heldOutput) this.#holdOutput(stall);
  }

  #holdOutput(stall: StallWait): void {
    this.#heldOutput = new HeldOutput(this.request.socket, this.outputOnLoss(outcomeUnknown(LEASE_ENDED)));
    this.#pending++;
    stall.whenDecided(() => {
      this.checkLease();
      this.#heldOutput?.send();
      this.#heldOutput = undefined;
      this.#settle();
    });
  }

  /**
   * Checks the status and headers that the application is about to send. Returns the response to send in their place,
   * or nothing if they may pass.
   *
   * A refusal tells the caller that nothing ran. If the request may have entered a shard, it becomes a 500.
   */
  protected substitute(
    status: number,
    header: (name: string) => unknown,
    refusal = this.scope.refusal,
  ): Problem | undefined {
    // A framework has caught an `ObjectError`, and answers with its status. Send the error's own response.
    const failure = this.scope.failures?.get(header(ERROR_HEADER));
    if (isFailure(failure) && failure.status === status) return this.#report(failure);

    const shard = header(SHARD_HEADER);
    if (shard === undefined || (status !== 421 && status !== 503)) return undefined;

    const { entered, newKeyShards } = this.scope;
    if (entered || this.scope.mayHaveEnteredElsewhere(Number(shard))) {
      const when = entered ? "after it had entered a shard" : "while work without its async context entered a shard";
      this.log("error", `was refused shard ${shard} ${when}, so it fails with 500`);
      return FAILED;
    }

    this.scope.bar();
    if (newKeyShards?.has(Number(shard))) return notMine(noShard(`shard ${shard} of a new key has moved`));
    // Express and Fastify send the status and headers of an error, but with a body of their own.
    return refusal?.status === status && refusal.headers[SHARD_HEADER] === String(shard) ? refusal : undefined;
  }

  protected cut(why: string): void {
    if (this.isCut) return;
    this.isCut = true;
    this.answer(outcomeUnknown(why));
    this.release();
  }

  /** The application is done with its answer or its connection. */
  protected answered(): void {
    if (this.#answered) return;
    this.#answered = true;
    this.scope.isOver = true;
    // A listener may have passed the request to Express asynchronously, after `begin` looked for it.
    guardExpress(this.request);
    this.#settle();
  }

  /** Runs `action` after `ms`, if the entry is still held then. */
  protected after(ms: number, action: () => void): NodeJS.Timeout | undefined {
    if (!this.holdsEntry) return undefined;
    const timer = setTimeout(action, ms).unref();
    this.#timers.push(timer);
    return timer;
  }

  protected release(): void {
    if (!this.#call) return;
    this.#released = true;
    this.#timers.forEach(clearTimeout);
    this.#call.held.unwatch(this);
    this.#call.release();
  }

  protected log(level: keyof Logger, message: string): void {
    // Leave out the query, which may hold secrets.
    const { method, url = "" } = this.request;
    this.receiver.logger[level](`leasehold: ${method} ${url.replace(/\?.*/, "")} ${message}`);
  }

  /** Logs what the response leaves out, and returns the response. */
  #report(error: Failure): Problem {
    if (error.status === 500) this.log("error", `failed: ${inspect(error)}`);
    else if (error.status > 500) this.log("warn", `failed with ${error.code}: ${error.message}`);
    return error.problem;
  }

  #settle(): void {
    this.#pending--;
    if (this.#pending !== 0 || !this.holdsEntry) return;

    // Wait one more iteration, because libraries such as Socket.IO pass on what they have read a tick later.
    setImmediate(() => {
      if (this.#pending === 0) this.release();
    });
  }
}
