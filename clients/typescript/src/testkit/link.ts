/**
 * Connects the objects of one testkit to their cluster in the holder's process.
 *
 * The holder acts only during a request. This link makes it look like the other end of a socket: in each iteration of
 * the event loop that has lines, a "round" sends the application's and delivers the holder's. A timer adds the rounds in
 * which the holder's own timers run.
 *
 * The cluster is opened at its first use, so a test without objects needs no binary.
 */

import { AsyncResource } from "node:async_hooks";
// Fake timers replace the globals. They must neither stop the holder nor find a timer that never ends.
import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import type { Installation } from "../core/child.js";
import { describe, LeaseholdError } from "../core/errors.js";
import { unscoped } from "../core/scope.js";
import type { Logger } from "../core/service.js";
import { Changes } from "../core/waiting.js";
import { decode } from "../core/wire.js";
import { stringify } from "../objects/channel.js";
import type { ObjectsLayer } from "../objects/layer.js";
import type { Outgoing } from "../objects/wire.js";
import { refuseFakes } from "./fakes.js";
import { HolderProcess } from "./process.js";
import type { ClusterOptions, Command, Request, Response } from "./protocol.js";

/**
 * A request without an end, such as a watcher's, keeps the process alive only until the link has been quiet for this
 * long. That covers the holder's own pauses, and a forgotten watcher still lets the test end.
 */
const LINGER_MS = 500;

export interface LinkSetup {
  readonly installation: Installation;
  readonly objects: ObjectsLayer;
  readonly logger: Logger;
  readonly options: ClusterOptions;
  onOpened(): void;
  /** Called when the holder has finished the shard's assignment. */
  onReleased(shard: number): void;
}

let clusters = 0;
const garbage = new FinalizationRegistry<{ holder: HolderProcess; cluster: number }>(({ holder, cluster }) => {
  holder.closed.push(cluster);
});

export class TestLink {
  /** Notified after each round. */
  readonly rounds = new Changes();
  /** Why no further request can be made. */
  failure: LeaseholdError | undefined;
  readonly #setup: LinkSetup;
  readonly #cluster = ++clusters;
  /** The async context in which the testkit was made. A socket's lines would arrive in that one too. */
  readonly #origin = new AsyncResource("leasehold.testkit");
  #holder: HolderProcess | undefined;
  #openedAt = 0;
  #nowMs = 0;
  #unsent = "";
  #unread = "";
  #isRoundDue = false;
  #uptimeMs = 0;
  #nextUptimeMs = 0;
  /** The uptime at the application's last line or command. */
  #activeAtMs = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(setup: LinkSetup) {
    this.#setup = setup;
  }

  get isOpen(): boolean {
    return this.#holder !== undefined && !this.failure;
  }

  /** The time of alarms, timers and tasks. */
  get nowMs(): number {
    if (!this.failure) this.open();
    return this.#nowMs;
  }

  /** Whether both sides have read all lines. */
  get isQuiet(): boolean {
    return this.#unsent === "" && this.#unread === "";
  }

  /** Opens the cluster, unless it is open. */
  open(): HolderProcess {
    if (this.failure) throw this.failure;
    if (this.#holder) return this.#holder;

    const holder = HolderProcess.shared(this.#setup.installation);
    const cluster = this.#cluster;
    this.#take(holder.ask({ cluster, uptime_ms: 0, open: this.#setup.options, command: { type: "connect" } }));
    garbage.register(this, { holder, cluster });
    this.#holder = holder;
    this.#openedAt = performance.now();
    this.#setup.onOpened();
    return holder;
  }

  /** Takes a line of the application. */
  write(line: Outgoing): boolean {
    // Only a line with a timeout has a caller, who would wait for a method.
    if ("timeout_ms" in line) refuseFakes();

    this.open();
    this.#unsent += `${stringify(line)}\n`;
    this.#roundSoon();
    return true;
  }

  /** Lets the holder catch up with the time and the application's lines, and then carry out `command`. */
  exchange(command?: Command): Response {
    this.open();
    const lines = this.#unsent;
    this.#unsent = "";
    this.#uptimeMs = Math.max(this.#uptimeMs, Math.floor(performance.now() - this.#openedAt));
    if (lines || command) this.#activeAtMs = this.#uptimeMs;
    return this.request({ lines, command });
  }

  /** Makes just this request. The lines of its response are delivered in the next round. */
  request(fields: Pick<Request, "lines" | "command">): Response {
    return this.#take(this.open().ask({ cluster: this.#cluster, uptime_ms: this.#uptimeMs, ...fields }));
  }

  /** Runs a round now. */
  round(): void {
    this.guard(() => {
      this.exchange();
      const lines = this.#unread.split("\n").slice(0, -1);
      this.#unread = "";
      this.#detached(() => {
        for (const line of lines) this.#setup.objects.receive(decode(line));
      });
      this.#setTimer();
    });
    this.rounds.notify();
  }

  /** Runs work on an open link. No caller would get its error, so that closes the link, and the next step throws it. */
  guard(work: () => void): void {
    if (!this.isOpen) return;
    try {
      work();
    } catch (error) {
      this.#setup.logger.error(`leasehold: ${describe(error)}`);
      this.close(error instanceof LeaseholdError ? error : new LeaseholdError("FAILED", describe(error)));
    }
  }

  /** Ends the cluster. Later requests throw `failure`. */
  close(failure: LeaseholdError): void {
    this.failure ??= failure;
    clearTimeout(this.#timer);
    this.#holder?.closed.push(this.#cluster);
    this.#setup.objects.close();
    this.rounds.notify();
  }

  #take(response: Response): Response {
    for (const text of response.logs ?? []) this.#setup.logger.warn(`leasehold: ${text}`);
    if (response.error) throw new LeaseholdError("FAILED", `the testkit's holder refuses: ${response.error}`);

    this.#nowMs = response.now_ms;
    this.#nextUptimeMs = response.next_uptime_ms;
    this.#unread += response.lines;
    for (const shard of response.released ?? []) this.#setup.onReleased(shard);

    if (this.#unread === "") this.#setTimer();
    else this.#roundSoon();
    return response;
  }

  #roundSoon(): void {
    if (this.#isRoundDue) return;
    this.#isRoundDue = true;
    this.#detached(() =>
      setImmediate(() => {
        this.#isRoundDue = false;
        this.round();
      }),
    );
  }

  /** Unless a request waits for the holder, the timer keeps neither the process nor this testkit alive. */
  #setTimer(): void {
    const { store } = this.#setup.objects;
    const isLingering = store.hasRequests && this.#uptimeMs < this.#activeAtMs + LINGER_MS;
    const isAwaited = isLingering || store.awaitsAnswer;
    const link = isAwaited ? { deref: () => this } : new WeakRef(this);
    const delayMs = this.#nextUptimeMs - this.#uptimeMs;

    clearTimeout(this.#timer);
    this.#timer = this.#detached(() => setTimeout(TestLink.#onTimer.bind(undefined, link), delayMs));
    if (!isAwaited) this.#timer.unref();
  }

  static #onTimer(reference: { deref(): TestLink | undefined }): void {
    const link = reference.deref();
    if (!link) return;
    // That time has come, even if a test has stopped `performance.now`.
    link.#uptimeMs = Math.max(link.#uptimeMs, link.#nextUptimeMs);
    link.round();
  }

  #detached<T>(work: () => T): T {
    return this.#origin.runInAsyncScope(() => unscoped(work));
  }
}
