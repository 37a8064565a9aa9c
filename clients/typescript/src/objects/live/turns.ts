/**
 * The turns of one instance: its load, its reloads and its saves (N3). They run one at a time.
 *
 * A save must not overwrite what another turn has written since the load. A "part" of an object is its state, or one of
 * its logs or maps. With `reload`, the model catches up with other turns before each save. Without it, the parts that
 * other turns change are compared with those that saves write, and the instance ends if one part is in both.
 */

import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { inBlock, inHeldShard } from "../../core/scope.js";
import type { Awaitable } from "../../core/service.js";
import { isThenable } from "../../core/waiting.js";
import { hasCode, NotFound, ObjectError, OutcomeUnknown } from "../errors.js";
import type { Access } from "../owner/access.js";
import { changeBetween, Draft, type Effect } from "../owner/draft.js";
import { queueFor } from "../owner/local.js";
import type { CachedObject, Committed, Row } from "../owner/object.js";
import { type Close, closeFor, FAILED, isFailure, MOVED, STALE, UNSAVABLE } from "./closes.js";
import type { Instance } from "./instance.js";
import type { Registry } from "./registry.js";

const RETRY_PAUSE_MS = 200;
/** An instance ends when other turns have changed more parts than this. */
const MAX_FOREIGN_PARTS = 256;
const STATE = "state";

export class Turns {
  /** The work under way. It never rejects. */
  running: Promise<void> | undefined;
  readonly #instance: Instance;
  readonly #registry: Registry;
  readonly #object: CachedObject;
  /** The access that has the key's turn, or waits for it. */
  #access: Access | undefined;
  #isClosed = false;
  #isLoaded = false;
  #isSaveDue = false;
  #isReloadDue = false;
  #delay: NodeJS.Timeout | undefined;
  /** The logs and maps that `load` has opened. They stand in for `#written` until the first save has run. */
  #opened: Set<string> | undefined;
  readonly #written = new Set<string>();
  /** The parts that other turns have changed. */
  readonly #foreign = new Set<string>();

  constructor(instance: Instance, registry: Registry, object: CachedObject) {
    this.#instance = instance;
    this.#registry = registry;
    this.#object = object;
  }

  async load(): Promise<void> {
    const { settings, kind } = this.#registry;
    const instance = this.#instance;
    const object = this.#object;

    let model: unknown;
    try {
      const { access, row } = await this.#takeTurn();
      if (!object.row) return instance.end(STALE);
      if (settings.mustExist && !row.state) {
        throw new NotFound(`${object.address.kind} ${JSON.stringify(instance.key)} does not exist`);
      }

      const draft = new Draft(access, kind, object.row);
      // No commit can pass while this turn runs, so the instance learns of exactly those that its load has not seen.
      object.observer = instance;
      model = await this.#read(access, draft, () => settings.load?.(draft, instance));
      this.#opened = new Set(draft.openedParts);
    } catch (error) {
      return this.#fail("load", error, closeFor(error));
    } finally {
      this.#leaveTurn();
    }

    // The instance must be running before the next turn begins, or it would miss that turn's events.
    this.#isLoaded = true;
    instance.onLoaded(model);
    this.#start();
  }

  /** Call this at the first change since the last save began. */
  onChanged(): void {
    const { saveDelayMs } = this.#registry.settings;
    if (this.#instance.gate.waitsForSaves) this.saveSoon();
    else if (!this.#isClosed) this.#delay ??= inHeldShard(() => setTimeout(() => this.saveSoon(), saveDelayMs));
  }

  /** Saves the model's changes without further delay, if it has any. */
  saveSoon(): void {
    if (!this.#instance.gate.isUnsaved) return;
    this.#isSaveDue = true;
    this.#start();
  }

  /** Notes what another turn has changed. Returns whether the instance may go on. */
  survives(commit: Committed): boolean {
    const { save, reload } = this.#registry.settings;
    if (!save && !reload) return true;
    const parts = partsOf(commit);
    if (parts.length === 0) return true;

    if (reload) {
      this.#isReloadDue = true;
      this.#start();
      return true;
    }

    const ours = this.#opened ?? this.#written;
    if (parts.some((part) => ours.has(part))) return false;
    for (const part of parts) this.#foreign.add(part);

    // Only a save can show whether saves write the state.
    if (this.#opened && commit.changesState) {
      this.#instance.changed();
      this.saveSoon();
    }
    return this.#foreign.size <= MAX_FOREIGN_PARTS;
  }

  /** From now on, nothing is committed. A commit that has been sent keeps the key's turn until its outcome is known. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#delay);
    this.#access?.cancel(ended());
  }

  get #isDue(): boolean {
    return (this.#isSaveDue || this.#isReloadDue) && this.#isLoaded && !this.#isClosed;
  }

  #start(): void {
    if (this.#isDue) this.running ??= inHeldShard(() => this.#run());
  }

  async #run(): Promise<void> {
    do {
      // Let the input that has already arrived be handled first, so that its changes share this save.
      await nextIteration();
      await this.#reloadAndSave();
    } while (this.#isDue);
    this.running = undefined;
  }

  async #reloadAndSave(): Promise<void> {
    const { settings, kind } = this.#registry;
    let step = "save";
    try {
      const { access, row } = await this.#retrying(() => this.#takeTurn());

      if (this.#isReloadDue) {
        step = "reload";
        this.#isReloadDue = false;
        const draft = new Draft(access, kind, row);
        await this.#read(access, draft, () => settings.reload?.(draft, this.#instance.model));
        step = "save";
      }

      if (this.#isSaveDue) await this.#save(access, row);
    } catch (error) {
      const close = closeFor(error);
      this.#fail(step, error, step === "save" && close === FAILED ? UNSAVABLE : close);
    } finally {
      this.#leaveTurn();
    }
  }

  async #save(access: Access, row: Row): Promise<void> {
    const { kind } = this.#registry;
    const instance = this.#instance;
    const object = this.#object;
    const { stall } = object.shard.context;

    const effect = this.#runSave(access, row);
    const parts = effect && partsOf(effect);
    if (!parts || parts.some((part) => this.#foreign.has(part))) {
      kind.turns.failed++;
      return instance.end(STALE);
    }
    this.#opened = undefined;
    for (const part of parts) this.#written.add(part);

    // The messages that run now belong to the next save.
    instance.budget.onSaveBegun();

    const change = changeBetween(row, effect.next, effect.writes);
    const changes = Object.keys(change).length > 0;
    try {
      if (changes) await this.#retrying(() => access.commit(change, effect.next));
    } catch (error) {
      kind.turns.failed++;
      if (error instanceof OutcomeUnknown) object.alarmAssigned ||= effect.alarmAssigned;
      throw error;
    }
    object.alarmAssigned ||= effect.alarmAssigned;
    kind.turns[changes ? "committed" : "unchanged"]++;

    while (stall.mustWait()) await stall.decided;
    instance.onSaved(effect);
  }

  /** Runs `save`. If that fails, it ends the instance and returns nothing. */
  #runSave(access: Access, row: Row): Effect | undefined {
    const { settings, kind } = this.#registry;
    const instance = this.#instance;
    const draft = new Draft(access, kind, row);

    this.#isSaveDue = false;
    clearTimeout(this.#delay);
    this.#delay = undefined;
    instance.gate.beginSave();

    try {
      const result = inBlock(instance.held, () => settings.save?.(draft, instance.model));
      if (isThenable(result)) throw new TypeError("it returned a promise, but must be synchronous");
      return draft.finish();
    } catch (error) {
      draft.close();
      this.#fail("save", error, UNSAVABLE);
      return undefined;
    }
  }

  /**
   * Runs the block of a turn that must not write. A change of the state is ignored and not refused: the model may keep
   * that state, and a message may change it while the block waits.
   */
  async #read(access: Access, draft: Draft<unknown>, block: () => Awaitable<unknown>): Promise<unknown> {
    const { ticker } = this.#registry;
    const { stall } = this.#object.shard.context;
    const deadline = ticker.timeHandler((error) => access.cancel(error));
    try {
      const running = inBlock(this.#instance.held, block);
      const value = running instanceof Promise ? await access.wait(running) : running;
      while (stall.mustWait()) await stall.decided;
      access.check();

      if (!draft.writesBesidesState) return value;
      throw new TypeError("it must only read; change the model and call live.changed(), so that save writes it");
    } finally {
      draft.close();
      ticker.delete(deadline);
    }
  }

  /** Waits for the key's turn. It throws if the instance has ended meanwhile. */
  async #takeTurn(): Promise<{ access: Access; row: Row }> {
    const { stall } = this.#object.shard.context;
    if (this.#isClosed) throw ended();

    const access = queueFor(this.#object);
    access.until = "half the grace";
    this.#access = access;
    try {
      const row = await access.takeTurn();
      while (stall.mustWait()) await stall.decided;
      access.check();
      return { access, row };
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
        if (!hasCode(error, "STORE_UNAVAILABLE", "OVERLOADED") || performance.now() >= deadline) throw error;
      }

      const pause = sleep(RETRY_PAUSE_MS);
      await (this.#access?.wait(pause) ?? pause);
    }
  }

  #fail(step: string, error: unknown, close: Close): void {
    if (isFailure(close)) this.#registry.backOff.noteFailure(this.#instance.key);
    this.#instance.report(step, error, close);

    // A turn that `close` has cancelled says nothing about why the instance ends.
    if (!this.#isClosed) this.#instance.end(close, close === MOVED ? undefined : { error });
  }
}

function partsOf({ changesState, writes }: Committed): string[] {
  const parts = writes?.changedParts ?? [];
  return changesState ? [...parts, STATE] : parts;
}

function ended(): ObjectError {
  return new ObjectError("TURN_CANCELLED", "the turn was cancelled, because its live instance has ended");
}
