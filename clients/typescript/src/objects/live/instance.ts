/**
 * The one instance of a key: its model, its connections, and its life (N1).
 *
 * It belongs to one cached object of one assignment, and holds its own entry of the shard, so a hand-over waits for it.
 * `#stop` is the orderly way to the end, on which all input is handled and saved. An obsolete instance drops its input,
 * and saves what it has. `end` is the abrupt way, and drops what is not stored.
 */

import { readable } from "../../core/errors.js";
import type { HeartbeatWait, HeldShard } from "../../core/interface.js";
import { currentScope, holding, inHeldShard } from "../../core/scope.js";
import type { Awaitable } from "../../core/service.js";
import { Deferred, isThenable, sharedController, within } from "../../core/waiting.js";
import type { Lifetime } from "../../core/watch/code.js";
import { OutcomeUnknown } from "../errors.js";
import type { CachedObject, Committed, Observer } from "../owner/object.js";
import type { Resident } from "../owner/shard.js";
import { fromJsonWithBytes } from "../values/json.js";
import type { Live, LiveConnection, LiveData } from "./api.js";
import { Budget } from "./budget.js";
import { type Close, DELETED, FAILED, MOVED, STALE, UNSAVABLE } from "./closing.js";
import { Connection } from "./connection.js";
import { Delivery, Gate } from "./gate.js";
import { currentRun, type HandlerRun, type Origin } from "./handler-run.js";
import { Lanes } from "./lanes.js";
import { Message } from "./outbox.js";
import type { StepFailure } from "./record.js";
import type { Registry } from "./registry.js";
import type { Failure, Step } from "./reporter.js";
import { Saver } from "./saver.js";
import { Deadline } from "./ticker.js";

/** After its end, an instance waits this long for its last handlers, and then as long for its clean-ups. */
export const WIND_DOWN_MS = 1000;
/** Outside a hand-over, an orderly end may take this much longer than a save's retries. */
export const STOP_SECONDS = 30;
/** How often an unused instance looks whether its document's chores are done. */
const CHORES_POLL_MS = 50;

/** An instance is "obsolete" when a commit has deleted its object, or has changed what its model rests on. */
type Stage = "loading" | "running" | "stopping" | "obsolete" | "ended";

/** The failure of a turn of the instance. */
interface TurnFailure extends StepFailure {
  /** For a save, the connections whose messages made its changes. */
  readonly authors: ReadonlySet<LiveConnection> | undefined;
}

export class Instance implements Live, Observer, Resident {
  readonly key: string;
  readonly held: HeldShard;
  readonly gate: Gate;
  readonly budget: Budget;
  readonly lanes: Lanes;
  model: unknown;
  readonly #registry: Registry;
  readonly #object: CachedObject;
  readonly #saver: Saver;
  /** The timers that the application's code sets are this instance's work until it ends. */
  readonly #lifetime: Lifetime = { isOver: false };
  #stage: Stage = "loading";
  /** The close with which an obsolete instance will end, or with which the instance has ended. */
  #close = STALE;
  /** Whether the running code is the handler of an event. */
  #isInEvent = false;
  /** All connections that have a handler to run, now or later. */
  readonly #members = new Set<Connection>();
  readonly #listed = new Set<Connection>();
  /** A copy of `#listed`, which all broadcasts share until that changes. */
  #snapshot: readonly Connection[] | undefined;
  /** How many calls of `use` wait for the load, or run their function. */
  #uses = 0;
  /** Fulfilled when the instance is no longer loading. */
  readonly #loaded = new Deferred();
  readonly #finished = new Deferred();
  readonly #predecessor: Promise<void> | undefined;
  #progress: Deferred | undefined;
  /** The pause before the load, and later the time for which the instance may be unused. */
  #timer: NodeJS.Timeout | undefined;
  /** The error that has ended the instance. */
  #failure: TurnFailure | undefined;
  /** Set once `event` has failed. No later event is passed on then, so that nobody sees a gap. */
  #failedEvent: StepFailure | undefined;
  #stopDeadline: Deadline | undefined;
  #controller: AbortController | undefined;
  /** It is unset once the clean-ups have run. */
  #cleanUps: (() => unknown)[] | undefined = [];

  /** The shard of `object` must admit the caller. */
  constructor(registry: Registry, object: CachedObject, predecessor: Instance | undefined) {
    const { shard } = object;
    const waitsForSaves = registry.settings.saveDelayMs === undefined;

    this.key = object.address.key;
    this.held = shard.held;
    this.gate = new Gate(shard.held, shard.context.stall, waitsForSaves, () => this.budget.grant());
    this.lanes = new Lanes(shard.context.livePacer);
    this.budget = new Budget(this.gate, this.lanes, () => this.#saver.saveSoon());
    this.#registry = registry;
    this.#object = object;
    this.#saver = new Saver(this, registry, object);
    this.#predecessor = predecessor?.finished;

    object.pin();
    shard.held.beginCall();
    shard.residents.add(this);
    registry.record.count(this.key, "instances", 1);
    void inHeldShard(() => this.#load());
  }

  get connections(): readonly Connection[] {
    this.#snapshot ??= Object.freeze([...this.#listed]);
    return this.#snapshot;
  }

  /** The signal is made on first use, because making one is slow. */
  get signal(): AbortSignal {
    this.#controller ??= sharedController();
    if (this.#isEnded) this.#controller.abort();
    return this.#controller.signal;
  }

  readonly changed = (): void => {
    if (!this.#registry.settings.save) throw new TypeError("changed: this live object has no save");
    if (!this.#isEnded) this.#onChanged();
  };

  readonly store = (update: Uint8Array): void => {
    const { document } = this.#saver;
    if (!document) throw new TypeError("store: this live object lacks the option updates");
    if (!this.#isEnded && document.store(update)) this.#onChanged();
  };

  #onChanged(): void {
    const run = currentRun();
    const isAuthor = run?.name === "message" && run.connection.live === this;
    this.#saver.onChanged(isAuthor ? run.connection : undefined);
  }

  broadcast(data: LiveData, options?: { except?: LiveConnection }): void {
    const message = new Message(data);
    const except = options?.except;
    if (options instanceof Connection || (except && !(except instanceof Connection))) {
      throw new TypeError("options: expected { except }, with a connection");
    }

    const { connections } = this;
    if (connections.length > 0) this.gate.add(new Delivery(message, this.origin, connections, except));
  }

  onEnd(cleanUp: () => unknown): void {
    if (typeof cleanUp !== "function") throw new TypeError("cleanUp: expected a function");
    if (this.#cleanUps) this.#cleanUps.push(cleanUp);
    else void this.#cleanUp(cleanUp);
  }

  /** Fulfilled when the key's next instance may load. */
  get finished(): Promise<void> {
    return this.#finished.promise;
  }

  /** The origin of what is sent now. */
  get origin(): Origin {
    return this.#isInEvent ? "event" : currentRun();
  }

  get hasUses(): boolean {
    return this.#uses > 0;
  }

  get takesArrivals(): boolean {
    return this.#stage === "loading" || this.#stage === "running";
  }

  /** Whether it has loaded, and has not begun to end. */
  get isRunning(): boolean {
    return this.#stage === "running";
  }

  /** Whether a connection that has arrived still gets its `connect`. */
  get handlesInput(): boolean {
    return this.#stage === "running" || this.#isStopping;
  }

  get heartbeat(): HeartbeatWait {
    return this.#object.shard.context.heartbeat;
  }

  /** Runs the application's code `name` as the work of this instance (C10). */
  runAs<T>(name: Step | "use" | "snapshot", step: () => T, run?: HandlerRun): T {
    const { address, shard } = this.#object;
    const { kind, key } = address;
    // Events, for example, cannot wait for the heartbeat, because they must precede the key's next turn.
    this.heartbeat.sendIfOverdue();
    return shard.context.watch.run({ kind, key, name, role: "live", owner: this.#lifetime }, step, run);
  }

  add(connection: Connection): void {
    this.#members.add(connection);
    connection.join(this);
    this.onProgress();
    if (this.#stage === "running") this.#begin(connection);
  }

  /** Lets a connection in, unless the object is a deleted document: its client would bring its copy back. */
  #begin(connection: Connection): void {
    if (this.#saver.wasDeleted && !this.#object.row?.state) connection.shut(DELETED);
    else connection.begin();
  }

  list(connection: Connection): void {
    this.#listed.add(connection);
    this.#snapshot = undefined;
    this.#registry.record.count(this.key, "connections", 1);
  }

  unlist(connection: Connection): void {
    if (!this.#listed.delete(connection)) return;
    this.#snapshot = undefined;
    this.#registry.record.count(this.key, "connections", -1);
  }

  remove(connection: Connection): void {
    this.#members.delete(connection);
    this.onProgress();
  }

  /** Call this when a connection or a `use` has come, gone or finished its work. */
  onProgress(): void {
    this.#progress?.resolve();
    this.#progress = undefined;
    if (this.#stage !== "running") return;

    if (this.#members.size === 0 && this.#uses === 0) {
      const { idleMs } = this.#registry.settings;
      this.#timer ??= inHeldShard(() => setTimeout(() => this.#onIdle(), idleMs).unref());
    } else if (this.#timer) {
      this.#clearTimer();
    }
  }

  #onIdle(): void {
    this.#saver.wantSnapshot();
    this.#stopAfterChores();
  }

  /** A document that is only ever opened briefly must get its snapshots too. */
  #stopAfterChores(): void {
    if (this.#saver.isTidying) this.#timer = setTimeout(() => this.#stopAfterChores(), CHORES_POLL_MS).unref();
    else void this.#stop(MOVED);
  }

  /** Runs `work`, and holds its outcome in the gate. It gives nothing if the instance ends before `work` can run. */
  async use<R>(work: (model: unknown, live: Live) => Awaitable<R>): Promise<PromiseSettledResult<R> | undefined> {
    let outcome: PromiseSettledResult<R>;
    let passage: Promise<boolean>;

    this.#uses++;
    this.onProgress();
    try {
      if (this.#stage === "loading") await this.#loaded.promise;
      while (this.heartbeat.mustWait()) await this.heartbeat.answered;
      if (this.#failure) throw this.#failure.error;
      if (this.#isEnded || this.#stage === "obsolete") return undefined;

      const { document } = this.#saver;
      const wasSavable = !document?.writer?.refusal;

      // From here on the request has entered the shard, so no refusal may promise that nothing ran.
      const entry = this.held.enter(currentScope());
      [outcome] = await Promise.allSettled([holding(async () => this.runAs("use", () => work(this.model, this)))]);
      entry.release();

      if (wasSavable) document?.blameUse();
      passage = this.gate.passage();
    } finally {
      this.#uses--;
      this.onProgress();
    }

    if (await passage) return outcome;
    throw new OutcomeUnknown("the live instance ended before the changes of its model were known to be stored");
  }

  onLoaded(model: unknown): void {
    if (this.#isEnded) return;
    this.model = model;
    this.#stage = "running";
    this.#loaded.resolve();

    // Iterate over a copy, because a connection that is added from now on begins by itself.
    for (const connection of [...this.#members]) this.#begin(connection);
    this.onProgress();
    if (this.held.ending.aborted) void this.#stop(MOVED);
  }

  onSaved(save: Committed): void {
    this.gate.endSave();
    if (save.deletes) this.#onDeleted(save);
    else this.#publish(save);
  }

  /** A save is not committed, because it would overwrite another turn's change. */
  onSaveRefused(cause: string): void {
    if (this.#stage !== "obsolete") this.#registry.reporter.instanceObsolete(this.key, cause);
    this.end(STALE);
  }

  onCommit(commit: Committed): void {
    if (this.#close === DELETED) return;
    if (commit.deletes) {
      this.#onDeleted(commit);
      return;
    }

    const cause = this.#saver.noteOtherTurn(commit);
    this.#publish(commit);
    if (this.#isEnded || this.#stage === "obsolete") return;

    if (cause) this.#onOutdated(cause);
    else if (commit.changesState) this.#saver.probe();
  }

  onRowDropped(): void {
    this.end(STALE);
  }

  onShardLeaving(): void {
    const { held } = this;
    const isBackingOff = this.#stage === "loading" && this.#timer !== undefined;
    if (held.over.aborted || held.stopTasks.aborted || isBackingOff) this.end(MOVED);
    else void this.#stop(MOVED);
  }

  /** Reports a failure, unless it comes from the instance's end. */
  report(step: Step, failure: Failure): void {
    const { error } = failure;
    const isInterruption = this.#isEnded && error instanceof Error && error.name === "AbortError";
    if (!isInterruption) this.#registry.reporter.stepEnded(this.key, step, failure);
  }

  /** The close that `connection` gets at the instance's end. Only the authors of an unsavable change stay away. */
  closeOf(connection: Connection): Close {
    if (this.#close === UNSAVABLE && this.#saver.document?.isUseBlamed) return STALE;

    const authors = this.#failure?.authors;
    const isBystander = this.#close === UNSAVABLE && authors && authors.size > 0 && !authors.has(connection);
    return isBystander ? STALE : this.#close;
  }

  /** Ends the instance at once. It may be called from anywhere, so it runs no handler of the application itself. */
  end(close: Close, failure?: TurnFailure): void {
    this.#end(close, failure);
    this.#releaseEntry();
  }

  /** Like `end`, but the entry of the shard is kept for the clean-ups. */
  #end(close: Close, failure?: TurnFailure): void {
    if (this.#isEnded) return;
    const object = this.#object;
    const wasUnused = this.#isStopping && !this.held.ending.aborted;
    this.#stage = "ended";
    this.#lifetime.isOver = true;
    this.#close = close;
    this.#failure = failure;
    this.#clearTimer();
    this.#stopDeadline?.stop();
    this.#saver.close();

    this.gate.close();
    for (const connection of this.#members) connection.shut(this.closeOf(connection));

    if (object.observer === this) object.observer = undefined;
    this.#registry.record.instanceEnded(this.key, { close, failure: this.#failedEvent ?? failure, wasUnused });

    this.#loaded.resolve();
    this.onProgress();
    inHeldShard(() => queueMicrotask(() => void this.#finish()));
  }

  #releaseEntry(): void {
    const wasHeld = this.#object.shard.residents.delete(this);
    if (wasHeld) this.held.endCall();
  }

  get #isEnded(): boolean {
    return this.#stage === "ended";
  }

  get #isStopping(): boolean {
    return this.#stage === "stopping";
  }

  async #load(): Promise<void> {
    // Await even without a predecessor, so that the first arrival has been added before anything can end the instance.
    await this.#predecessor;
    if (this.#isEnded) return;

    const pauseMs = this.#registry.backOff.pauseFor(this.key);
    if (pauseMs <= 0) return this.#saver.load();
    if (this.held.ending.aborted) return this.end(MOVED);

    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      void this.#saver.load();
    }, pauseMs);
  }

  /** Saves the model's changes, lets the output that waits for them leave, and ends. It waits for no handler. */
  #onOutdated(cause: string): void {
    this.#registry.reporter.instanceObsolete(this.key, cause);
    this.#becomeObsolete(STALE);
    // With a delay of saves, the output of this step must still leave at once.
    this.gate.afterStep(() => void this.#saveAndEnd());
  }

  async #saveAndEnd(): Promise<void> {
    this.gate.waitsForSaves = true;
    this.#saver.saveSoon();
    await this.gate.passage();
    if (this.#close === DELETED) return;

    // The events of that save leave at the end of their step.
    this.#saver.close();
    this.gate.afterStep(() => this.end(STALE));
  }

  #onDeleted(commit: Committed): void {
    // Unsaved changes will never be stored. A handler's messages may show them, but events cannot.
    const skipsSaves = !this.#registry.settings.event;
    if (!skipsSaves) this.#publish(commit);
    if (this.#isEnded) return;

    // Only the end of the step shows which output may still leave. Nothing may be saved meanwhile.
    this.#becomeObsolete(DELETED);
    this.#saver.close();
    this.gate.afterStep(() => {
      if (skipsSaves) {
        this.gate.giveUpSaving();
        this.#publish(commit);
        this.gate.endStep();
      }
      this.end(DELETED);
    });
  }

  #becomeObsolete(close: Close): void {
    this.#stage = "obsolete";
    this.#close = close;
    this.#clearTimer();
    for (const connection of this.#members) connection.dropInput();
  }

  /** Passes on the events of a commit (N4). */
  #publish({ writes }: Committed): void {
    for (const event of writes?.events ?? []) this.#handleEvent(event);
  }

  #handleEvent(text: string): void {
    if (this.#isEnded || this.#failedEvent) return;

    const { settings, reporter, backOff } = this.#registry;
    const { event } = settings;
    const report = (error: unknown): void => this.report("event", { error: readable(error), close: FAILED });

    this.#isInEvent = true;
    try {
      const result = event
        ? inHeldShard(() => this.runAs("event", () => event(this.model, fromJsonWithBytes(text), this)))
        : this.broadcast(text);
      if (isThenable(result)) {
        result.then(undefined, report);
        throw new TypeError("it returned a promise, but must be synchronous");
      }
      reporter.stepEnded(this.key, "event");
    } catch (error) {
      report(error);
      this.#failedEvent = { step: "event", error: readable(error), close: FAILED };
      backOff.noteFailure(this.key);
      void this.#stop(FAILED);
    } finally {
      this.#isInEvent = false;
    }
  }

  /** The orderly end. It gives way if the instance becomes obsolete, or ends abruptly. */
  async #stop(close: Close): Promise<void> {
    if (this.#stage !== "running") return;
    this.#stage = "stopping";
    this.#clearTimer();
    for (const connection of this.#members) connection.stopInput();
    if (!this.held.ending.aborted) this.#limitStop(close);

    // Delay no save from now on, because a slow handler may use up the time of a hand-over.
    this.gate.waitsForSaves = true;
    this.#saver.saveSoon();

    for (const connection of this.#members) await this.#until(() => connection.isIdle);
    await this.#until(() => this.#uses === 0);
    await this.gate.passage();
    // That save may have published events, and their handler may have changed the model.
    await this.gate.passage();
    if (!this.#isStopping) return;

    for (const connection of this.#members) connection.shut(close);
    await this.#until(() => this.#members.size === 0);

    // The disconnects may have changed the model. There is one save for that, however often the model changes.
    await this.gate.passage();
    if (this.#isStopping) this.#end(close);
  }

  /** The key's next instance waits for this one, so a `use` that never returns would block the key. */
  #limitStop(close: Close): void {
    const { ticker, settings, reporter } = this.#registry;
    const seconds = STOP_SECONDS + Math.ceil(settings.retryMs / 1000);
    this.#stopDeadline = new Deadline(seconds);
    this.#stopDeadline.start(ticker, () => {
      reporter.stopTimedOut(this.key, seconds);
      this.end(close);
    });
  }

  async #until(isDone: () => boolean): Promise<void> {
    while (!isDone()) {
      this.#progress ??= new Deferred();
      await this.#progress.promise;
    }
  }

  async #finish(): Promise<void> {
    // Rooms come and go, and the rows of those that have gone would fill the cache.
    this.#object.unpinAndEvict();
    const controller = this.#controller;
    if (controller) this.#runCleanUp(() => controller.abort());

    if (this.#members.size > 0) {
      const disconnected = this.#until(() => this.#members.size === 0);
      await within(WIND_DOWN_MS, disconnected);
    }

    const cleanUps = this.#cleanUps ?? [];
    this.#cleanUps = undefined;
    const cleaning = cleanUps.reverse().map((cleanUp) => this.#cleanUp(cleanUp));
    if (cleaning.length > 0) await within(WIND_DOWN_MS, Promise.all(cleaning));
    this.#releaseEntry();

    // The last save may still fail, and the next instance must know that to back off.
    await this.#saver.running;
    await this.#predecessor;
    this.#registry.forget(this);
    this.#finished.resolve();
  }

  async #cleanUp(cleanUp: () => unknown): Promise<void> {
    try {
      await this.#runCleanUp(cleanUp);
      this.#registry.reporter.stepEnded(this.key, "a clean-up");
    } catch (error) {
      this.report("a clean-up", { error: readable(error), close: FAILED });
    }
  }

  /** Like `runAs`. The instance's lifetime is over by now, so each clean-up has one of its own. */
  #runCleanUp<T>(cleanUp: () => T): T {
    const { address, shard } = this.#object;
    const { kind, key } = address;
    this.heartbeat.sendIfOverdue();
    return shard.context.watch.run({ kind, key, name: "a clean-up", role: "live" }, cleanUp);
  }

  #clearTimer(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }
}
