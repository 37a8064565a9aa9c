/**
 * The turns of one instance: its load, its reloads and its saves (N3). They run one at a time.
 *
 * A save must not overwrite what another turn has written since the load. With `reload`, the model catches up with
 * other turns before each save. Without it, `Parts` says when the model is obsolete.
 *
 * A document also has commits that run no code of the application's. Its `Writer` says which, and what they write.
 */

import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { readable } from "../../core/errors.js";
import { inBlock, inHeldShard } from "../../core/scope.js";
import type { Awaitable } from "../../core/service.js";
import { isThenable } from "../../core/waiting.js";
import type { Log } from "../definitions/turn.js";
import { hasCode, NotFound, ObjectError, OutcomeUnknown } from "../errors.js";
import type { Access } from "../owner/access.js";
import { changeFor, Draft, type Effect } from "../owner/draft.js";
import { queueFor } from "../owner/local.js";
import type { CachedObject, Committed, Row } from "../owner/object.js";
import { partName } from "../owner/writes.js";
import { UPDATES_LOG } from "../updates/format.js";
import type { Change } from "../wire.js";
import type { LiveConnection } from "./api.js";
import { closeFor, closeForLoad, closeForSave, DELETED, isFailure, MOVED, STALE } from "./closing.js";
import { Document } from "./document.js";
import type { Instance } from "./instance.js";
import { Parts, partsOf } from "./parts.js";
import type { Registry } from "./registry.js";
import type { Failure, Step } from "./reporter.js";
import { Deadline } from "./ticker.js";

export const RETRY_PAUSE_MS = 200;
const UPDATES_PART = partName("log", UPDATES_LOG);

export class Saver {
  /** The work under way. It never rejects. */
  running: Promise<void> | undefined;
  /** It is set for a model of updates. */
  readonly document: Document | undefined;
  /** Whether the load has found a document that was deleted. */
  wasDeleted = false;
  readonly #instance: Instance;
  readonly #registry: Registry;
  readonly #object: CachedObject;
  /** The access that has the key's turn, or waits for it. */
  #access: Access | undefined;
  #isClosed = false;
  #isLoaded = false;
  #isSaveDue = false;
  #isReloadDue = false;
  #didChoreLast = false;
  /** Whether the model has reported a change since the last save began. The gate also counts a probe as one. */
  #hasChange = false;
  #mayProbe = true;
  #delay: NodeJS.Timeout | undefined;
  readonly #parts = new Parts();
  /** The connections whose messages have made the unsaved changes. */
  #authors = new Set<LiveConnection>();
  /** The authors of the changes that the save under way has taken. */
  #authorsOfSave: ReadonlySet<LiveConnection> | undefined;

  constructor(instance: Instance, registry: Registry, object: CachedObject) {
    this.#instance = instance;
    this.#registry = registry;
    this.#object = object;

    const { updates } = registry.settings;
    this.document = updates && new Document(instance, updates, registry.reporter);
  }

  async load(): Promise<void> {
    const { settings, kind, reporter } = this.#registry;
    const instance = this.#instance;
    const object = this.#object;

    let model: unknown;
    try {
      const { access, row } = await this.#takeTurn();
      if (this.document && !row.state) this.wasDeleted = await access.wait(object.isDeletedDocument());
      while (instance.heartbeat.mustWait()) await instance.heartbeat.answered;
      access.check();
      if (!object.row) return instance.end(STALE);
      kind.context.holds.check(object.address, "live");
      if (settings.mustExist && !row.state) {
        throw new NotFound(`${object.address.kind} ${JSON.stringify(instance.key)} does not exist`);
      }
      // Even `load` may create the document, so it runs only for a `use`, which may be an import.
      if (this.wasDeleted && !instance.hasUses) return instance.end(DELETED);

      const draft = new Draft(access, kind, object.row);
      // No commit can pass while this turn runs, so the instance learns of exactly those that its load has not seen.
      object.observer = instance;
      model = await this.#read("load", access, draft, () => this.#runLoad(draft));
      this.#parts.noteLoad(draft.openedParts);
    } catch (thrown) {
      const error = readable(thrown);
      return this.#fail("load", { error, close: closeForLoad(error) });
    } finally {
      this.#leaveTurn();
    }

    // The instance must be running before the next turn begins, or it would miss that turn's events.
    this.#isLoaded = true;
    reporter.stepEnded(instance.key, "load");
    instance.onLoaded(model);
    this.#start();
  }

  #runLoad(draft: Draft<unknown>): Awaitable<unknown> {
    const { load } = this.#registry.settings;
    if (!this.document) return load?.(draft, this.#instance, undefined);

    return this.document.load(draft).then(async (model) => {
      await load?.(draft, this.#instance, model);
      return model;
    });
  }

  /** @param author The connection whose message has made the change. */
  onChanged(author: LiveConnection | undefined): void {
    const { gate } = this.#instance;
    if (author) this.#authors.add(author);
    if (this.#hasChange) return;
    this.#hasChange = true;
    gate.isUnsaved = true;

    const { saveDelayMs } = this.#registry.settings;
    if (gate.waitsForSaves) this.saveSoon();
    else if (!this.#isClosed) this.#delay ??= inHeldShard(() => setTimeout(() => this.saveSoon(), saveDelayMs));
  }

  /** Saves the model's changes without further delay, if it has any. */
  saveSoon(): void {
    if (!this.#instance.gate.isUnsaved) return;
    this.#isSaveDue = true;
    this.#start();
  }

  /** Lets a document try a snapshot, because its edits have ended. */
  wantSnapshot(): void {
    const writer = this.document?.writer;
    writer?.wantSnapshot();
    if (writer?.awaitsSave) this.saveSoon();
    this.#start();
  }

  /** Whether an unused instance should stay for its document's sake. */
  get isTidying(): boolean {
    return this.#hasChore || this.document?.writer?.awaitsSave === true;
  }

  /** An instance that ends leaves its chores to the next one. */
  get #hasChore(): boolean {
    return this.#instance.isRunning && this.document?.writer?.hasChore === true;
  }

  /** Notes what another turn has changed. Returns why the model is obsolete, if it is. */
  noteOtherTurn(commit: Committed): string | undefined {
    const { save, reload, event } = this.#registry.settings;
    // Neither `reload` nor an event can bring the writer of a document up to date.
    if (this.document && partsOf(commit).includes(UPDATES_PART)) return this.#parts.noteOtherTurn(commit, false);

    if (reload) {
      this.#isReloadDue ||= partsOf(commit).length > 0;
      this.#start();
      return undefined;
    }
    if (!save) return undefined;

    return this.#parts.noteOtherTurn(commit, event !== undefined);
  }

  /**
   * Call this when another turn has changed the state. Only a save can show whether the model would overwrite that, so
   * a "probe" follows: a save without a reported change. The output from now on waits for it.
   */
  probe(): void {
    const { save, reload } = this.#registry.settings;
    if (!save || reload || !this.#mayProbe) return;

    this.#instance.gate.changeFromHere(() => {
      this.#instance.gate.isUnsaved = true;
      this.saveSoon();
    });
  }

  /** From now on, nothing is committed. A commit that has been sent keeps the key's turn until its outcome is known. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#delay);
    this.#access?.cancel(ended());
  }

  get #isDue(): boolean {
    return (this.#isSaveDue || this.#isReloadDue || this.#hasChore) && this.#isLoaded && !this.#isClosed;
  }

  #start(): void {
    if (this.#isDue) this.running ??= inHeldShard(() => this.#run());
  }

  async #run(): Promise<void> {
    do {
      // Let the input that has already arrived be handled first, so that its changes share this save.
      await nextIteration();
      await this.#useTurn();
    } while (this.#isDue);
    this.running = undefined;
  }

  async #useTurn(): Promise<void> {
    const { settings, kind, reporter } = this.#registry;
    let step: Step = "save";
    try {
      const { access, row } = await this.#retrying(() => this.#takeTurn());
      const { gate, heartbeat } = this.#instance;
      while (heartbeat.mustWait()) await heartbeat.answered;
      // With a save delay, output waits for no save. Send the previous turn's events now, since a failed save drops them.
      if (!gate.waitsForSaves) gate.endStep();
      access.check();

      if (this.#isReloadDue) {
        step = "reload";
        this.#isReloadDue = false;
        const draft = new Draft(access, kind, row);
        await this.#read("reload", access, draft, () => settings.reload?.(draft, this.#instance.model));
        reporter.stepEnded(this.#instance.key, "reload");
        step = "save";
      }

      // Saves and chores take turns, so that neither can starve the other.
      const writer = this.document?.writer;
      const isChoreNext = this.#hasChore && (!this.#isSaveDue || !this.#didChoreLast);
      this.#didChoreLast = isChoreNext;

      if (writer && isChoreNext) {
        await this.#writeLog(access, row, (log) => writer.doChore(log));
      } else if (writer?.mustWriteAhead && this.#isSaveDue) {
        await this.#writeLog(access, row, (log) => writer.writeAhead(log));
      } else if (this.#isSaveDue) {
        await this.#save(access, row);
      }
    } catch (thrown) {
      const error = readable(thrown);
      this.#fail(step, { error, close: step === "save" ? closeForSave(error) : closeFor(error) });
    } finally {
      this.#authorsOfSave = undefined;
      this.#leaveTurn();
    }
  }

  async #save(access: Access, row: Row): Promise<void> {
    const { kind, reporter } = this.#registry;
    const instance = this.#instance;
    const { stall } = this.#object.shard.context;

    const isOnlyProbe = !this.#hasChange;
    const effect = this.#runSave(access, row);
    if (!effect || !this.#mayCommit(effect)) {
      kind.turns.failed++;
      return;
    }

    // The messages that run now belong to the next save.
    instance.budget.onSaveBegun();

    const change = changeFor(row, effect);
    const changes = Object.keys(change).length > 0;
    // A probe that always writes might cause itself, for example through a task whose end changes the state.
    if (isOnlyProbe && (changes || hasEvents(effect))) this.#mayProbe = false;

    await this.#commit(access, change, effect);
    reporter.stepEnded(instance.key, "save");

    while (stall.mustWait()) await stall.decided;
    instance.onSaved(effect);
  }

  /** Commits what `write` does to the document's log. No output waits for that. */
  async #writeLog(access: Access, row: Row, write: (log: Log<unknown>) => void): Promise<void> {
    const draft = new Draft(access, this.#registry.kind, row);
    write(draft.log(UPDATES_LOG));

    const effect = draft.finish();
    if (this.#mayCommit(effect)) await this.#commit(access, changeFor(row, effect), effect);
  }

  /** Ends the instance if `effect` would overwrite another turn's change. */
  #mayCommit(effect: Effect): boolean {
    const conflict = this.#parts.noteSave(effect);
    if (conflict) this.#instance.onSaveRefused(conflict);
    return !conflict;
  }

  async #commit(access: Access, change: Change, effect: Effect): Promise<void> {
    const { turns } = this.#registry.kind;
    const object = this.#object;
    const changes = Object.keys(change).length > 0;

    try {
      if (changes) await this.#retrying(() => access.commit(change, effect.next));
    } catch (error) {
      turns.failed++;
      if (error instanceof OutcomeUnknown) object.alarmAssigned ||= effect.alarmAssigned;
      throw error;
    }
    object.alarmAssigned ||= effect.alarmAssigned;
    turns[changes ? "committed" : "unchanged"]++;
  }

  /** Runs `save`. If that fails, it ends the instance and returns nothing. */
  #runSave(access: Access, row: Row): Effect | undefined {
    const { settings, kind } = this.#registry;
    const instance = this.#instance;
    const draft = new Draft(access, kind, row);

    this.#isSaveDue = false;
    this.#hasChange = false;
    clearTimeout(this.#delay);
    this.#delay = undefined;
    this.#authorsOfSave = this.#authors;
    this.#authors = new Set();
    instance.gate.beginSave();

    try {
      this.document?.writer?.save(draft.log(UPDATES_LOG), instance.isRunning);
      // `finish` belongs to the step, because it runs the functions of derived tables.
      return instance.runAs("save", () => {
        const result = inBlock(instance.held, () => settings.save?.(draft, instance.model));
        if (isThenable(result)) throw new TypeError("it returned a promise, but must be synchronous");
        return draft.finish();
      });
    } catch (thrown) {
      draft.close();
      const error = readable(thrown);
      this.#fail("save", { error, close: closeForSave(error) });
      return undefined;
    }
  }

  /**
   * Runs the block of a turn that must not write. A change of the state is ignored and not refused: the model may keep
   * that state, and a message may change it while the block waits.
   */
  async #read(step: Step, access: Access, draft: Draft<unknown>, block: () => Awaitable<unknown>): Promise<unknown> {
    const { stall } = this.#object.shard.context;
    const deadline = new Deadline();
    deadline.start(this.#registry.ticker, (error) => access.cancel(error));
    try {
      const running = this.#instance.runAs(step, () => inBlock(this.#instance.held, block));
      const value = running instanceof Promise ? await access.wait(running) : running;
      while (stall.mustWait()) await stall.decided;
      access.check();

      if (!draft.writesBesidesState) return value;
      const advice = "change the model and call live.changed(), so that save writes it";
      throw new ObjectError("INVALID_STATE", `it must only read; ${advice}`);
    } finally {
      draft.close();
      deadline.stop();
    }
  }

  /**
   * Waits for the key's turn. The caller must then wait for the heartbeat, and check the access. Doing that here would
   * let other steps run between the wait and the caller's step.
   */
  async #takeTurn(): Promise<{ access: Access; row: Row }> {
    if (this.#isClosed) throw ended();

    const access = queueFor(this.#object);
    access.until = "half the grace";
    this.#access = access;
    try {
      return { access, row: await access.takeTurn() };
    } catch (error) {
      this.#leaveTurn();
      throw error;
    }
  }

  #leaveTurn(): void {
    this.#access?.end();
    this.#access = undefined;
  }

  /** Repeats `attempt` while the database refuses it, for `retryMs` at most. A refused commit has stored nothing. */
  async #retrying<R>(attempt: () => Promise<R>): Promise<R> {
    const deadline = performance.now() + this.#registry.settings.retryMs;
    for (;;) {
      try {
        return await attempt();
      } catch (error) {
        const mayPass = hasCode(error, "STORE_UNAVAILABLE", "TABLE_UNAVAILABLE", "OVERLOADED");
        if (!mayPass || performance.now() >= deadline) throw error;
      }

      const pause = sleep(RETRY_PAUSE_MS);
      await (this.#access?.wait(pause) ?? pause);
    }
  }

  #fail(step: Step, failure: Failure): void {
    const { close } = failure;
    // The application's code may fail with another shard's move. The clients then return to this process at once.
    const hasMoved = close === MOVED && (this.#isClosed || !this.#instance.held.admits);
    const hasShardStayed = close === MOVED && !hasMoved;
    if (isFailure(close) || hasShardStayed) this.#registry.backOff.noteFailure(this.#instance.key);
    this.#instance.report(step, failure);

    // A turn that `close` has cancelled says nothing about why the instance ends.
    if (this.#isClosed) return;
    this.#instance.end(close, hasMoved ? undefined : { ...failure, step, authors: this.#authorsOfSave });
  }
}

function hasEvents({ writes }: Committed): boolean {
  return Boolean(writes?.events?.length);
}

function ended(): ObjectError {
  return new ObjectError("TURN_CANCELLED", "the turn was cancelled, because its live instance has ended");
}
