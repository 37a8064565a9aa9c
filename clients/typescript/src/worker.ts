/**
 * Connects a worker, a process that calls objects but holds no shards. It starts a holder (the helper process
 * `shard-executor hold`) and keeps a connection to it. That holder does not join the cluster. It only forwards calls.
 */

import { randomUUID } from "node:crypto";
import { ChildHolder } from "./core/child.js";
import { describe, LeaseholdError } from "./core/errors.js";
import { checkRelease } from "./core/release.js";
import type { Logger } from "./core/service.js";
import { MAX_SILENCE_MS, Silence } from "./core/silence.js";
import { Changes, Deferred } from "./core/waiting.js";
import type { Failure } from "./core/wire.js";
import { installAdvice, nameThisPackage, packagedBinary } from "./installed.js";
import { Channel, type Endpoint } from "./objects/channel.js";
import type { Store } from "./objects/store.js";
import type { Answer } from "./objects/wire.js";
import { inUserTerms } from "./options.js";

const FIRST_PAUSE_MS = 10;
const MAX_PAUSE_MS = 2000;
/** How long a holder may take, beyond `joinTimeoutMs`, to say why it cannot connect. */
const HELLO_MARGIN_MS = 5000;

export class WorkerLink {
  readonly #store: Store;
  readonly #logger: Logger;
  readonly #hello: object;
  readonly #helloWithinMs: number;
  readonly #holder = new ChildHolder({ packagedBinary, installAdvice, nameThisPackage });
  readonly #wakeUp = new Changes();
  /** Resolves to `undefined` when the first holder has answered, or to the error if the start has failed. */
  readonly #started = new Deferred<Error | undefined>();
  #running: Promise<void> | undefined;
  #channel: Channel | undefined;
  /**
   * Measures how long the holder has sent nothing. It starts only once an answer is overdue, because an idle holder is
   * silent too.
   */
  #silence: Silence | undefined;
  #hasConnected = false;
  #lastProblem: string | undefined;
  #pauseMs = FIRST_PAUSE_MS;

  constructor(store: Store, logger: Logger, options: Record<string, unknown>, joinTimeoutMs = 60_000) {
    this.#store = store;
    this.#logger = logger;
    this.#hello = { application: randomUUID(), pid: process.pid, channel: "calls", options };
    this.#helloWithinMs = joinTimeoutMs + HELLO_MARGIN_MS;
    store.onOverdue = () => {
      this.#silence ??= new Silence(() => this.#onSilent());
    };
  }

  /** Returns once a holder has answered. From then on, a holder that ends is replaced. */
  async start(): Promise<void> {
    this.#running = this.#run();
    const failure = await this.#started.promise;
    if (!failure) return;
    await this.close();
    throw failure;
  }

  async close(): Promise<void> {
    this.#store.close();
    this.#channel?.close();
    this.#wakeUp.notify();
    await this.#running;
    await this.#holder.stop();
  }

  async #run(): Promise<void> {
    const deadline = performance.now() + this.#helloWithinMs;
    while (!this.#store.closed) {
      const error = await this.#runConnection().catch((error: Error) => error);
      this.#store.disconnect();
      this.#endSilence();
      if (this.#store.closed) return;

      // A holder that has just been started may not listen yet.
      const isStarting = (error as NodeJS.ErrnoException)?.syscall === "connect" && this.#holder.exit === undefined;
      if (isStarting && (this.#hasConnected || performance.now() < deadline)) await this.#wakeUp.next(FIRST_PAUSE_MS);
      else if (this.#hasConnected) await this.#pause(error);
      else return this.#started.resolve(this.#startFailure(error));
    }
  }

  /** Runs one connection to its end. */
  async #runConnection(): Promise<Error | undefined> {
    await this.#holder.start();
    if (this.#store.closed) return undefined;

    const endpoint: Endpoint = {
      checkGreeting: (greeting) => checkRelease(greeting, nameThisPackage),
      connect: (write) => {
        this.#store.connect(write);
        this.#hasConnected = true;
        this.#lastProblem = undefined;
        this.#pauseMs = FIRST_PAUSE_MS;
        this.#started.resolve(undefined);
      },
      receive: (line) => {
        this.#endSilence();
        this.#store.receive(line as Answer | Failure);
      },
    };

    this.#channel = new Channel(this.#holder.socket, this.#hello, this.#helloWithinMs, endpoint);
    return this.#channel.closed;
  }

  #onSilent(): void {
    this.#endSilence();
    const wasRunning = this.#holder.kill();
    if (!wasRunning) return;
    this.#logger.warn(`leasehold: replacing a holder that was silent for over ${MAX_SILENCE_MS} ms`);
  }

  #endSilence(): void {
    this.#silence?.stop();
    this.#silence = undefined;
  }

  async #pause(error: Error | undefined): Promise<void> {
    const problem = this.#problem(error);
    if (problem !== this.#lastProblem) this.#logger.warn(`leasehold: no holder, trying again: ${problem}`);
    this.#lastProblem = problem;
    await this.#wakeUp.next(this.#pauseMs);
    this.#pauseMs = Math.min(this.#pauseMs * 2, MAX_PAUSE_MS);
  }

  #startFailure(error: Error | undefined): LeaseholdError {
    if (error instanceof LeaseholdError) return new LeaseholdError(error.code, inUserTerms(error.message));
    return new LeaseholdError("FAILED", `could not connect through the holder: ${this.#problem(error)}`);
  }

  #problem(error: Error | undefined): string {
    const { exit } = this.#holder;
    return exit ? `it ended with ${exit}` : describe(error ?? "it closed the connection");
  }
}
