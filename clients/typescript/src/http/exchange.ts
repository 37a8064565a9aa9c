/** The rules for one request, plain or upgraded: what its answer may promise, and how long it keeps its entry. */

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
/** How long a hand-over waits for a silent caller, unless a quarter of the grace is less. */
const MAX_SILENCE_MS = 1000;
const LEASE_ENDED = "the lease of its shard ended";
const FAILED: Problem = { status: 500, headers: { "content-type": "text/plain" }, body: "Internal Server Error\n" };

/** What the application gets of a request's call. */
export interface KeyedEntry<S, L> {
  readonly key: string;
  readonly state: S;
  readonly lease: L;
}

/** The executor as it was when a request arrived. */
export interface Receiver {
  /** Absent if the holder does not say it. */
  readonly memberId: string | undefined;
  readonly graceMs: number;
  readonly logger: Logger;
}

export abstract class Exchange<S, L> implements Watcher, Guarded {
  readonly request: IncomingMessage;
  readonly receiver: Receiver;
  readonly scope = new Scope();
  /** Whether the request is a GET that only waits for news. */
  isLongPoll = false;
  /** Whether the shard is going or the server is closing. */
  protected isEnding = false;
  /** Whether the middleware has ended the request, so that the application must get no more input. */
  protected isCut = false;
  #call: OpenCall<S, L> | undefined;
  /** Set with `#call`. */
  #stall: StallWait | undefined;
  #key = "";
  #released = false;
  /** What the entry waits for: the answer, and each promise that a listener has returned. */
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

  /** What ends the connection properly from where the output stands now, if anything does. */
  protected abstract lastWords(unknown: Problem): string | Buffer | undefined;

  /** Set while the request holds its entry. */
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
    // Fastify cannot wait. What its handler sends is held back.
    if (held && this.#stall?.mustWait() && !held.over.aborted) return !this.isCut;
    this.checkLease();
    // Without its entry, a request does not hold up the flush.
    return !this.isCut && (!held || !this.#released || (held.admits && held.check()));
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
    const wasTold = error instanceof LeaseOver || (error instanceof Error && error.name === "AbortError");
    if (!(wasTold && this.isEnding)) this.log("error", `failed: ${inspect(error)}`);
    this.answer(FAILED);
  }

  onServerClosing(): void {
    this.isEnding = true;
    this.endSubscription();
  }

  /** A subscription ends at once, and anything else when its time is over (F5). */
  onHandOver(leftMs: number): void {
    this.isEnding = true;
    this.after(leftMs, () => {
      const advice = this.request.method === "GET" ? "; if it is a long poll, set the option isLongPoll" : "";
      this.log("warn", `held up the hand-over of ${this.#call?.held} for too long, and is cut${advice}`);
      this.cut("it outlasted the hand-over of its shard");
    });
    this.endSubscription();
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
    if (!this.#released && this.#call?.held.check() === false && !this.#released) this.onLeaseOver();
  }

  /** Comes before any output. Like `checkLease`, but after a stall the output waits for the holder's answer. */
  protected checkOutput(): void {
    const { stall } = this;
    if (!stall?.mustWait() || this.#released) this.checkLease();
    else if (!this.#heldOutput) this.#holdOutput(stall);
  }

  #holdOutput(stall: StallWait): void {
    this.#heldOutput = new HeldOutput(this.request.socket, this.lastWords(outcomeUnknown(LEASE_ENDED)));
    this.#pending++;
    stall.whenDecided(() => {
      this.checkLease();
      this.#heldOutput?.send();
      this.#heldOutput = undefined;
      this.#settle();
    });
  }

  /** What to send instead of an answer with this status and these headers. A refusal must be true (F1). */
  protected substitute(
    status: number,
    header: (name: string) => unknown,
    refusal = this.scope.refusal,
  ): Problem | undefined {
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
    this.#answered = this.scope.isOver = true;
    // A listener may have passed the request to Express only later.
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
    // A query may hold secrets.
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
    // Libraries such as Socket.IO pass on what they have read a tick later.
    if (--this.#pending === 0 && this.holdsEntry) setImmediate(() => this.#pending === 0 && this.release());
  }
}
