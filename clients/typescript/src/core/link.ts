/**
 * Keeps an executor connected to a holder until it has left the cluster or cannot stay in it.
 *
 * The link does the I/O for `Member`. It starts the holder unless that is a sidecar, connects again after a break, and
 * limits how long joining and leaving may take. It also has the timer that notices the end of the lease.
 */

import { randomUUID } from "node:crypto";
import { ChildHolder, type Installation } from "./child.js";
import { Connection, HELLO_WITHIN_MS } from "./connection.js";
import { describe, LeaseholdError } from "./errors.js";
import type { SecondConnection } from "./interface.js";
import type { Member } from "./member.js";
import { checkRelease } from "./release.js";
import { MAX_SILENCE_MS, Silence } from "./silence.js";
import { LATE_MS } from "./stall.js";
import { Changes, MAX_DELAY_MS } from "./waiting.js";
import type { Watch } from "./watch/watch.js";
import { type Hello, type Incoming, VERSION } from "./wire.js";

/** The holder's errors after which connecting again would not help. */
const FINAL_ERRORS = ["UNSUPPORTED_VERSION", "INVALID_OPTION", "REJECTED", "FAILED"];
const FIRST_PAUSE_MS = 10;
const MAX_PAUSE_MS = 2000;
/** How often the socket of a holder that is starting is tried. */
const STARTING_PAUSE_MS = 10;
/** How long a holder may take, beyond `joinTimeoutMs`, to say why it cannot join. */
const JOIN_MARGIN_MS = 5000;
/** How long leaving may take beyond the drain and the grace. */
const LEAVE_MARGIN_MS = 25_000;
/**
 * When the executor leaves, the holder lets running tasks finish for at most
 * `DRAINS_FOR_TASKS * stopDrainMs + graceMs`.
 */
const DRAINS_FOR_TASKS = 1.5;
/**
 * If the holder has left the cluster although the service did not ask for that, the link waits this long before it
 * connects again.
 */
const REJOIN_AFTER_MS = 5000;
/** How long the connection stays open after leaving, so that refused calls still name the new owners. */
const LINGER_MS = 5000;
/** Timers stand still while the machine sleeps, so the clock is read at least this often. */
const WATCH_EVERY_MS = 250;

export interface LinkSetup {
  /** The options of `join` that the link needs itself. */
  readonly options: { readonly socket?: string; readonly joinTimeoutMs?: number; readonly stopDrainMs?: number };
  /** The options for the holder. */
  readonly wire: Record<string, unknown>;
  /** Rewrites a message of the holder with the names of options that the user wrote. */
  readonly inUserTerms: (message: string) => string;
  readonly installation: Installation;
  readonly watch: Watch;
  /**
   * Makes the second connection. It gets the holder's socket, and the id by which the holder pairs both connections.
   */
  readonly secondConnection: ((socket: string, application: string) => SecondConnection) | undefined;
}

export class Link<S, L> {
  readonly #member: Member<S, L>;
  readonly #options: LinkSetup["options"];
  readonly #inUserTerms: (message: string) => string;
  readonly #wire: Record<string, unknown>;
  readonly #installation: Installation;
  readonly #holder: ChildHolder | { socket: string };
  readonly #application = randomUUID();
  readonly #second: SecondConnection | undefined;
  readonly #watch: Watch;
  readonly #wakeUp = new Changes();
  #connection: Connection | undefined;
  /** Bounds joining, and later leaving. */
  #limit: NodeJS.Timeout | undefined;
  #watchdog: NodeJS.Timeout | undefined;
  #silence: Silence | undefined;
  #lastProblem = "it does not answer";
  /** Whether a holder has refused a connection because it serves another application. */
  #busy = false;
  #pauseMs = FIRST_PAUSE_MS;
  /** The id of the holder that has greeted last. */
  #greeter: string | undefined;
  #joined = false;
  /** Whether the last holder has said that it left the cluster. */
  #left = false;
  /** Set once the link has ended for good, with the error if there was one. */
  #ending: { error?: LeaseholdError } | undefined;

  constructor(member: Member<S, L>, { options, wire, inUserTerms, installation, watch, secondConnection }: LinkSetup) {
    this.#member = member;
    this.#options = options;
    this.#inUserTerms = inUserTerms;
    this.#wire = wire;
    this.#watch = watch;
    this.#installation = installation;
    const { socket } = options;
    this.#holder = socket === undefined ? new ChildHolder(installation, wire.identity_file) : { socket };
    this.#second = secondConnection?.(this.#holder.socket, this.#application);
  }

  /** Returns when the membership is over, and the holder has ended if it is a child. */
  async run(): Promise<void> {
    this.#limitJoining();
    void this.#member.joined.promise.then(() => this.#onJoined());
    void this.#member.leaveAsked.promise.then(() => this.#onLeave());

    while (!this.#ending) {
      const error = await this.#runConnection().catch((error: Error) => error);
      if (!this.#ending) await this.#recover(error);
    }
    if (this.#holder instanceof ChildHolder) await this.#holder.stop();
  }

  /** Runs one connection to its end. */
  async #runConnection(): Promise<Error | undefined> {
    if (this.#holder instanceof ChildHolder) {
      if (this.#holder.exit) this.#silence?.reset();
      await this.#holder.start();
    }
    if (this.#ending) return undefined;

    const helloTimer = setTimeout(() => connection.socket.destroy(new Error("it does not answer")), HELLO_WITHIN_MS);
    const connection = new Connection(this.#holder.socket, (message) => {
      clearTimeout(helloTimer);
      this.#silence?.reset();
      this.#receive(connection, message);
    });
    this.#connection = connection;
    connection.socket.on("drain", () => this.#member.claimSoon());

    connection.write({
      type: "hello",
      version: VERSION,
      application: this.#application,
      pid: process.pid,
      has_handler: this.#member.table.hasHandler,
      running_file: true,
      options: this.#wire,
    });

    const error = await connection.closed.promise;
    clearTimeout(helloTimer);
    this.#member.requests.disconnect();
    return error;
  }

  #receive(connection: Connection, message: Incoming): void {
    // An error that answers no request is about the connection itself. Throwing it closes the connection.
    if (message.type === "error" && message.to === undefined) {
      throw new LeaseholdError(message.code, this.#inUserTerms(message.message));
    }

    if (message.type === "hello") {
      checkRelease(message, this.#installation.nameThisPackage);
      this.#second?.checkGreeting(message);
      if (message.holder !== this.#greeter) this.#onNewHolder(message);
      this.#left = false;
      this.#member.requests.connect((line) => connection.write(line));
    }

    if (message.type === "shards" && message.drop) this.#second?.onDrop(message.drop);
    this.#member.receive(message);
    if (message.type !== "shards" || this.#ending) return;

    this.#watchDeadline();
    if (message.ready) this.#pauseMs = FIRST_PAUSE_MS;
    this.#left = message.left ?? false;
    if (message.shard_count && !this.#left) this.#second?.open();
    if (this.#left && this.#member.leaving) this.#end();
    else if (this.#left) connection.socket.destroy();
  }

  #onNewHolder({ holder, running_file: hasRunningFile }: Hello): void {
    this.#greeter = holder;
    if (hasRunningFile && !this.#ending) this.#watch.start(`${this.#holder.socket}.running`);
    else this.#watch.stop();
  }

  /** Decides what follows a closed connection: it ends the link, or pauses before the next connection. */
  async #recover(error: Error | undefined): Promise<void> {
    const { logger, valid } = this.#member.table;
    const isFinal = (code: string): boolean => FINAL_ERRORS.includes(code) || (!this.#joined && code !== "BUSY");
    if (error instanceof LeaseholdError && isFinal(error.code)) return this.#end(error);
    if (error && (await this.#isStarting(error))) return;

    const exit = this.#holder instanceof ChildHolder ? this.#holder.exit : undefined;
    if (exit && !this.#greeter) {
      return this.#end(new LeaseholdError("FAILED", `the holder ended at its start (${exit}); see its output above`));
    }

    const ending = exit && `it ended with ${exit}`;
    const problem = this.#left ? "it was stopped" : describe(ending ?? error ?? "it closed the connection");
    if (this.#member.leaving && !valid) {
      return this.#end(new LeaseholdError("UNREACHABLE", `could not hand over without the holder: ${problem}`));
    }

    if (this.#joined && problem !== this.#lastProblem) logger.warn(`leasehold: no holder, trying again: ${problem}`);
    this.#lastProblem = problem;
    // Remember a `BUSY` from any attempt. A busy holder closes the connection at once. So a later attempt may fail on
    // its write, before it reads the `BUSY`.
    this.#busy ||= error instanceof LeaseholdError && error.code === "BUSY";

    const justLeft = this.#left && !error;
    await this.#wakeUp.next(justLeft ? REJOIN_AFTER_MS : this.#pauseMs);
    this.#pauseMs = Math.min(this.#pauseMs * 2, MAX_PAUSE_MS);
  }

  /** Waits a moment if our child holder did not take the connection. Returns whether it is still starting. */
  async #isStarting(error: NodeJS.ErrnoException): Promise<boolean> {
    if (!(this.#holder instanceof ChildHolder) || error.syscall !== "connect") return false;
    await this.#wakeUp.next(STARTING_PAUSE_MS);
    return this.#holder.exit === undefined;
  }

  /** Ends the lease if its deadline has passed, and sets the timer for the next check. */
  #watchDeadline(): void {
    const { table, stall } = this.#member;
    clearTimeout(this.#watchdog);
    stall.notice();
    this.#member.expire();

    const leftMs = table.validUntil - table.clock();
    // Set the timer well before the deadline. A stall is recognised by a late timer. A timer that was due at the
    // deadline would hardly be late after a stall that ends just past the deadline.
    const pauseMs = Math.max(1, Math.min(leftMs, Math.max(leftMs / 2, LATE_MS), WATCH_EVERY_MS));
    stall.watchDue = Number.isFinite(leftMs) ? table.clock() + pauseMs : Number.POSITIVE_INFINITY;
    if (Number.isFinite(leftMs)) this.#watchdog = setTimeout(() => this.#watchDeadline(), pauseMs);
  }

  #limitJoining(): void {
    const { joinTimeoutMs = 60_000 } = this.#options;
    const giveUp = (): void => {
      const message = `could not join through the holder at ${this.#holder.socket}: ${this.#lastProblem}`;
      this.#end(new LeaseholdError(this.#busy && !this.#greeter ? "BUSY" : "UNREACHABLE", message));
    };
    this.#setLimit(joinTimeoutMs, () => {
      if (this.#greeter || this.#holder instanceof ChildHolder) this.#setLimit(JOIN_MARGIN_MS, giveUp);
      else giveUp();
    });
  }

  #onJoined(): void {
    this.#joined = true;
    if (!this.#ending) this.#silence = new Silence(() => this.#onSilent());
    // Pin the shard count. A later holder must not join a cluster with a different count, because keys would map to
    // different shards there.
    this.#wire.shard_count = this.#member.shardCount;
    if (!this.#member.leaving) clearTimeout(this.#limit);
  }

  /** Kills a child holder that has frozen. Replacing it loses every shard, so this waits until the lease has ended. */
  #onSilent(): void {
    const { logger, valid } = this.#member.table;
    if (valid || !(this.#holder instanceof ChildHolder)) return;
    this.#silence?.reset();
    if (this.#holder.kill()) logger.warn(`leasehold: replacing a holder that was silent for over ${MAX_SILENCE_MS} ms`);
  }

  #onLeave(): void {
    if (this.#ending) return;
    const { table } = this.#member;
    const ms = DRAINS_FOR_TASKS * (this.#options.stopDrainMs ?? 10_000) + table.graceMs + LEAVE_MARGIN_MS;
    this.#setLimit(ms, () => this.#end(new LeaseholdError("FAILED", `the holder did not leave within ${ms} ms`)));
    if (this.#left) this.#end();
    this.#wakeUp.notify();
  }

  #setLimit(ms: number, action: () => void): void {
    clearTimeout(this.#limit);
    this.#limit = setTimeout(action, Math.min(ms, MAX_DELAY_MS));
  }

  #end(error?: LeaseholdError): void {
    if (this.#ending) return;
    this.#ending = { error };
    clearTimeout(this.#limit);
    clearTimeout(this.#watchdog);
    this.#silence?.stop();
    this.#watch.stop();
    void this.#member.end(error);
    this.#wakeUp.notify();

    // After an orderly leave, the server's last requests may still call objects, so the connections stay open for them.
    const { lastRequests } = this.#member;
    if (error || lastRequests === undefined) this.#close(error);
    else {
      this.#second?.onLeft();
      void lastRequests.then(() => this.#close());
    }
  }

  #close(error?: LeaseholdError): void {
    this.#second?.close();
    const socket = this.#connection?.socket;
    if (error) socket?.destroy();
    else setTimeout(() => socket?.destroy(), LINGER_MS).unref();
    socket?.unref();
  }
}
