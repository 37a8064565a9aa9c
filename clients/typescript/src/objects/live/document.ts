/** Connects a model of updates to its log: it loads the model, takes its updates, and asks it for snapshots (N7). */

import { setImmediate as nextIteration } from "node:timers/promises";
import { markTooLarge, readable } from "../../core/errors.js";
import { isThenable } from "../../core/waiting.js";
import { ObjectError } from "../errors.js";
import type { Draft } from "../owner/draft.js";
import { UPDATES_LOG } from "../updates/format.js";
import { readUpTo } from "../updates/reading.js";
import { Replay } from "../updates/replay.js";
import { checkUpdate, Writer } from "../updates/writer.js";
import type { LiveUpdates } from "./api.js";
import type { Instance } from "./instance.js";
import type { Reporter } from "./reporter.js";

/** A load lets other work run after it has applied updates for this long. */
export const SLICE_MS = 20;

export class Document {
  /** It is unset until the stored updates have been applied. */
  writer: Writer | undefined;
  /** Whether a `use` has taken the blame for the update that cannot be stored, so that no connection is at fault. */
  isUseBlamed = false;
  readonly #instance: Instance;
  readonly #updates: LiveUpdates<unknown>;
  readonly #reporter: Reporter;

  constructor(instance: Instance, updates: LiveUpdates<unknown>, reporter: Reporter) {
    this.#instance = instance;
    this.#updates = updates;
    this.#reporter = reporter;
  }

  /** Returns the model, with all stored updates applied. */
  async load(draft: Draft<unknown>): Promise<unknown> {
    const log = draft.log(UPDATES_LOG);
    const replay = new Replay();
    await readUpTo(log.last, log, replay);

    const model = this.#updates.create(this.#instance);
    const { heartbeat, signal } = this.#instance;
    let sliceEnd = performance.now() + SLICE_MS;
    for (const update of replay.updates) {
      if (performance.now() > sliceEnd || heartbeat.mustWait()) {
        await nextIteration();
        while (heartbeat.mustWait()) await heartbeat.answered;
        signal.throwIfAborted();
        sliceEnd = performance.now() + SLICE_MS;
      }
      this.#checkApplied(model, this.#updates.apply(model, update));
    }

    this.writer = new Writer(replay, log.last, () => this.#snapshot());
    return model;
  }

  /** A model that was returned instead of changed would stay empty, and its snapshot would erase the document. */
  #checkApplied(model: unknown, result: unknown): void {
    if (isThenable(result)) throw new TypeError("updates.apply: it returned a promise, but must be synchronous");
    if (this.#isNewModel(result, model)) {
      throw new TypeError(
        "updates.apply: it returned a new model; change the given one, such as a field of it, in place",
      );
    }
  }

  /** An arrow function may return anything, such as its library's status. Only a model can give a snapshot. */
  #isNewModel(result: unknown, model: unknown): boolean {
    if (result === model || result == null || model == null) return false;
    if (Object.getPrototypeOf(result) !== Object.getPrototypeOf(model)) return false;

    try {
      return this.#updates.snapshot(result) instanceof Uint8Array;
    } catch {
      return false;
    }
  }

  /** Returns whether the model has changed. A library may report the updates of the load too, which are stored. */
  store(update: unknown): boolean {
    const { writer } = this;
    if (!writer) return false;

    try {
      writer.add(checkUpdate("update", update));
    } catch (error) {
      writer.refuse(error as Error);
    }
    return true;
  }

  /** Throws the writer's refusal for a `use` that has begun before it, unless another one has taken the blame. */
  blameUse(): void {
    const refusal = this.writer?.refusal;
    if (!refusal || this.isUseBlamed) return;

    this.isUseBlamed = true;
    const tooLarge = refusal instanceof RangeError;
    const message = tooLarge ? markTooLarge(refusal.message) : refusal.message;
    throw new ObjectError("INVALID_STATE", message).withFacts({ tooLarge });
  }

  #snapshot(): Uint8Array | undefined {
    const instance = this.#instance;
    try {
      if (instance.runAs("snapshot", () => this.#updates.isComplete?.(instance.model)) !== true) {
        this.#reporter.snapshotIncomplete(instance.key);
        return undefined;
      }

      const snapshot = instance.runAs("snapshot", () => this.#updates.snapshot(instance.model));
      return checkUpdate("snapshot", snapshot);
    } catch (error) {
      this.#reporter.snapshotSkipped(instance.key, readable(error));
      return undefined;
    }
  }
}
