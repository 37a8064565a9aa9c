/**
 * The one instance of a key: its model, its connections, and its life (N1).
 *
 * It belongs to one cached object of one assignment, and holds its own entry of the shard, so a hand-over waits for it.
 * It is loading, running, stopping or ended. `#stop` is the orderly way to the end, on which all input is handled and
 * saved. `end` is the abrupt way, and drops what is not stored.
 */

import { inspect } from "node:util";
import { describe } from "../../core/errors.js";
import type { HeldShard } from "../../core/interface.js";
import { currentScope, holding, inHeldShard } from "../../core/scope.js";
import type { Awaitable } from "../../core/service.js";
import { Deferred, isThenable, sharedController, within } from "../../core/waiting.js";
import { ObjectError, OutcomeUnknown } from "../errors.js";
import type { CachedObject, Committed, Observer } from "../owner/object.js";
import type { Resident } from "../owner/shard.js";
import { SPLIT_ADVICE } from "../owner/writes.js";
import { fromJsonWithBytes } from "../values/json.js";
import type { Live, LiveConnection, LiveData } from "./api.js";
import { Budget } from "./budget.js";
import { type Close, DELETED, FAILED, isFailure, MOVED, STALE, UNSAVABLE } from "./closes.js";
import { Connection } from "./connection.js";
import { Delivery, Gate } from "./gate.js";
import type { Registry } from "./registry.js";
import { Message } from "./sockets.js";
import type { Ticking } from "./ticker.js";
import { Turns } from "./turns.js";

/** After its end, an instance waits this long for its last handlers, and then as long for its clean-ups. */
const WIND_DOWN_MS = 1000;
/** Outside a hand-over, an orderly end may take this much longer than a save's retries. */
const STOP_SECONDS = 30;
const SAVE_ADVICE = "refuse such a change in message, or lower maxMessageBytes";

export class Instance implements Live, Observer, Resident {
  readonly key: string;
  readonly held: HeldShard;
  readonly gate: Gate;
  readonly budget: Budget;
  model: unknown;
  /** Whether the running code is the handler of an event. */
  isInEvent = false;
  readonly #registry: Registry;
  readonly #object: CachedObject;
  readonly #turns: Turns;
  #state: "loading" | "running" | "stopping" | "ended" = "loading";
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
  #failure: { readonly error: unknown } | undefined;
  /** Whether `event` has failed. No later event is passed on then, so that nobody sees a gap. */
  #hasMissedEvent = false;
  /** Whether a commit has made the instance obsolete. It then ends after the step. */
  #isObsolete = false;
  #stopDeadline: Ticking | undefined;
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
    this.budget = new Budget(this.gate, () => this.#turns.saveSoon());
    this.#registry = registry;
    this.#object = object;
    this.#turns = new Turns(this, registry, object);
    this.#predecessor = predecessor?.finished;

    object.pin();
    shard.held.beginCall();
    shard.residents.add(this);
    registry.counts.instances++;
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
    if (this.gate.isUnsaved || this.#isEnded) return;
    this.gate.isUnsaved = true;
    this.#turns.onChanged();
  };

  broadcast(data: LiveData, options?: { except?: LiveConnection }): void {
    const message = new Message(data);
    const except = options?.except;
    if (options instanceof Connection || (except && !(except instanceof Connection))) {
      throw new TypeError("options: expected { except }, with a connection");
    }

    const { connections } = this;
    if (this.isInEvent && connections.some(({ isConnecting }) => isConnecting)) {
      for (const connection of connections) if (connection !== except) connection.deliver(message);
    } else if (connections.length > 0) {
      this.gate.add(new Delivery(message, connections, except));
    }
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

  get takesArrivals(): boolean {
    return this.#state === "loading" || this.#state === "running";
  }

  add(connection: Connection): void {
    this.#members.add(connection);
    connection.join(this);
    this.onProgress();
    if (this.#state === "running") connection.begin();
  }

  list(connection: Connection): void {
    this.#listed.add(connection);
    this.#snapshot = undefined;
    this.#registry.counts.connections++;
  }

  unlist(connection: Connection): void {
    if (!this.#listed.delete(connection)) return;
    this.#snapshot = undefined;
    this.#registry.counts.connections--;
  }

  remove(connection: Connection): void {
    this.#members.delete(connection);
    this.onProgress();
  }

  /** Call this when a connection or a `use` has come, gone or finished its work. */
  onProgress(): void {
    this.#progress?.resolve();
    this.#progress = undefined;
    if (this.#state !== "running") return;

    if (this.#members.size === 0 && this.#uses === 0) {
      const { idleMs } = this.#registry.settings;
      this.#timer ??= inHeldShard(() => setTimeout(() => void this.#stop(MOVED), idleMs).unref());
    } else if (this.#timer) {
      this.#clearTimer();
    }
  }

  /** Runs `work`, and holds its outcome in the gate. It gives nothing if the instance ends before `work` can run. */
  async use<R>(work: (model: unknown, live: Live) => Awaitable<R>): Promise<PromiseSettledResult<R> | undefined> {
    let outcome: PromiseSettledResult<R>;
    let passage: Promise<boolean>;

    this.#uses++;
    this.onProgress();
    try {
      if (this.#state === "loading") await this.#loaded.promise;
      if (this.#failure) throw this.#failure.error;
      if (this.#isEnded) return undefined;

      // From here on the request has entered the shard, so no refusal may promise that nothing ran.
      const entry = this.held.enter(currentScope());
      [outcome] = await Promise.allSettled([holding(async () => work(this.model, this))]);
      entry.release();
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
    this.#state = "running";
    this.#loaded.resolve();

    // Iterate over a copy, because a connection that is added from now on begins by itself.
    for (const connection of [...this.#members]) connection.begin();
    this.onProgress();
    if (this.held.ending.aborted) void this.#stop(MOVED);
  }

  onSaved(save: Committed): void {
    this.gate.endSave();
    this.#publish(save, true);
  }

  onCommit(commit: Committed): void {
    this.#publish(commit, commit.deletes || this.#turns.survives(commit));
  }

  onRowDropped(): void {
    this.end(STALE);
  }

  onShardLeaving(): void {
    const { held } = this;
    const isBackingOff = this.#state === "loading" && this.#timer !== undefined;
    if (held.over.aborted || held.stopTasks.aborted || isBackingOff) this.end(MOVED);
    else void this.#stop(MOVED);
  }

  /** Logs an error of the application's code or of a turn, unless it is a refusal or comes from the instance's end. */
  report(step: string, error: unknown, close: Close): void {
    const isInterruption = this.#isEnded && error instanceof Error && error.name === "AbortError";
    if (isInterruption || !isFailure(close)) return;

    if (close === UNSAVABLE && error instanceof ObjectError && error.tooLarge) {
      // The error's own advice is for other turns. A save cannot be split.
      this.#registry.log(
        "error",
        this.key,
        `${step} failed: ${error.message.replace(SPLIT_ADVICE, "")}; ${SAVE_ADVICE}`,
      );
    } else if (close === FAILED || close === UNSAVABLE) {
      this.#registry.log("error", this.key, `${step} failed: ${inspect(error)}`);
    } else {
      this.#registry.log("warn", this.key, `${step} failed: ${describe(error)}`);
    }
  }

  /** Ends the instance at once. It may be called from anywhere, so it runs none of the application's handlers itself. */
  end(close: Close, failure?: { readonly error: unknown }): void {
    this.#end(close, failure);
    this.#releaseEntry();
  }

  /** Like `end`, but the entry of the shard is kept for the clean-ups. */
  #end(close: Close, failure?: { readonly error: unknown }): void {
    if (this.#isEnded) return;
    const object = this.#object;
    this.#state = "ended";
    this.#failure = failure;
    this.#clearTimer();
    if (this.#stopDeadline) this.#registry.ticker.delete(this.#stopDeadline);
    this.#turns.close();

    this.gate.close(close);
    for (const connection of this.#members) connection.shut(close);

    if (object.observer === this) object.observer = undefined;
    this.#registry.counts.instances--;

    this.#loaded.resolve();
    this.onProgress();
    inHeldShard(() => queueMicrotask(() => void this.#finish()));
  }

  #releaseEntry(): void {
    const wasHeld = this.#object.shard.residents.delete(this);
    if (wasHeld) this.held.endCall();
  }

  get #isEnded(): boolean {
    return this.#state === "ended";
  }

  async #load(): Promise<void> {
    // Await even without a predecessor, so that the first arrival has been added before anything can end the instance.
    await this.#predecessor;
    if (this.#isEnded) return;

    const pauseMs = this.#registry.backOff.pauseFor(this.key);
    if (pauseMs <= 0) return this.#turns.load();
    if (this.held.ending.aborted) return this.end(MOVED);

    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      void this.#turns.load();
    }, pauseMs);
  }

  /** Passes on the events of a commit (N4), and then ends the instance if the commit has made it obsolete. */
  #publish({ writes, deletes }: Committed, survives: boolean): void {
    if (this.#isObsolete) return;
    const events = writes?.events ?? [];

    // After a delete, unsaved changes will never be stored. A handler's messages may show them, but events cannot.
    const skipsSaves = deletes && !this.#registry.settings.event;
    if (!skipsSaves) for (const event of events) this.#handleEvent(event);
    if (this.#isEnded || (survives && !deletes)) return;

    // Only the end of the step shows which output may still leave. Nothing may be saved or begun meanwhile.
    this.#isObsolete = true;
    this.#turns.close();
    this.#stopInput();
    this.gate.afterStep(() => {
      if (skipsSaves) {
        this.gate.giveUpSaving(DELETED);
        for (const event of events) this.#handleEvent(event);
        this.gate.endStep();
      }
      this.end(deletes ? DELETED : STALE);
    });
  }

  #handleEvent(text: string): void {
    if (this.#isEnded || this.#hasMissedEvent) return;

    const { event } = this.#registry.settings;
    this.isInEvent = true;
    try {
      const result = event ? inHeldShard(() => event(this.model, fromJsonWithBytes(text), this)) : this.broadcast(text);
      if (!isThenable(result)) return;
      result.then(undefined, (error) => this.report("event", error, FAILED));
      throw new TypeError("it returned a promise, but must be synchronous");
    } catch (error) {
      this.report("event", error, FAILED);
      this.#hasMissedEvent = true;
      this.#registry.backOff.noteFailure(this.key);
      void this.#stop(FAILED);
    } finally {
      this.isInEvent = false;
    }
  }

  /** The orderly end. After an abrupt end, each of its remaining steps does nothing. */
  async #stop(close: Close): Promise<void> {
    if (this.#state !== "running") return;
    this.#stopInput();
    if (!this.held.ending.aborted) this.#limitStop(close);

    // Delay no save from now on, because a slow handler may use up the time of a hand-over.
    this.gate.waitsForSaves = true;
    this.#turns.saveSoon();

    for (const connection of this.#members) await this.#until(() => connection.isDrained);
    await this.#until(() => this.#uses === 0);
    await this.gate.passage();
    if (this.#isObsolete) return;

    for (const connection of this.#members) connection.shut(close);
    await this.#until(() => this.#members.size === 0);

    // The disconnects may have changed the model. There is one save for that, however often the model changes.
    await this.gate.passage();
    this.#end(close);
  }

  /** The key's next instance waits for this one, so a `use` that never returns would block the key. */
  #limitStop(close: Close): void {
    const { ticker, settings } = this.#registry;
    const seconds = STOP_SECONDS + Math.ceil(settings.retryMs / 1000);
    this.#stopDeadline = ticker.timeHandler(() => {
      this.#registry.log("error", this.key, `the instance has not stopped within ${seconds} s, so it ends at once`);
      this.end(close);
    }, seconds);
  }

  #stopInput(): void {
    this.#state = "stopping";
    this.#clearTimer();
    for (const connection of this.#members) connection.stopInput();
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
    this.#controller?.abort();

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
    await this.#turns.running;
    await this.#predecessor;
    this.#registry.forget(this);
    this.#finished.resolve();
  }

  async #cleanUp(cleanUp: () => unknown): Promise<void> {
    try {
      await cleanUp();
    } catch (error) {
      this.report("a clean-up", error, FAILED);
    }
  }

  #clearTimer(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }
}
