/**
 * Holds an instance's output until the changes that it may show are stored (N2).
 *
 * A "step" is the code that runs until the microtask queue is empty, because some libraries report a change in a
 * microtask. Output first waits for the end of its step. If the model then has unsaved changes, it waits for the next
 * save. Otherwise it waits for the save that is under way, or leaves if there is none.
 */

import type { HeldShard, StallWait } from "../../core/interface.js";
import type { Origin } from "./handler-run.js";
import { type Burst, type Item, sizeOf } from "./outbox.js";

/** Something that waits in the gate. Exactly one of its methods is called. */
export interface Output {
  readonly size: number;
  release(burst: Burst): void;
  /** The instance ends, and will not store what the output may show. */
  drop(): void;
}

export interface Recipient {
  write(item: Item, origin: Origin, burst: Burst): void;
}

/** An item, with the connections that were open when it was sent. */
export class Delivery implements Output {
  readonly size: number;
  readonly #item: Item;
  readonly #origin: Origin;
  readonly #recipients: readonly Recipient[];
  readonly #except: unknown;

  constructor(item: Item, origin: Origin, recipients: readonly Recipient[], except?: unknown) {
    this.size = sizeOf(item);
    this.#item = item;
    this.#origin = origin;
    this.#recipients = recipients;
    this.#except = except;
  }

  release(burst: Burst): void {
    for (const recipient of this.#recipients) {
      if (recipient !== this.#except) recipient.write(this.#item, this.#origin, burst);
    }
  }

  drop(): void {}
}

export class Gate {
  /** Whether the model has changed since the last save began. */
  isUnsaved = false;
  /** It is `false` while saves are delayed, so that output leaves at the end of its step. */
  waitsForSaves: boolean;
  heldBytes = 0;
  readonly #held: HeldShard;
  readonly #stall: StallWait;
  readonly #onReleased: () => void;
  /** The output that waits for the save under way. It is unset between saves. */
  #current: Output[] | undefined;
  /** The output that waits for the next save. */
  #next: Output[] = [];
  /** The output whose step has not ended. Its change may not be reported yet, so no save may take it. */
  #ofStep: Output[] = [];
  #awaitsMicrotask = false;
  #afterStep: (() => void) | undefined;
  /** The change that follows the first `place` outputs of this step. */
  #laterChange: { readonly place: number; readonly report: () => void } | undefined;
  #isClosed = false;

  constructor(held: HeldShard, stall: StallWait, waitsForSaves: boolean, onReleased: () => void) {
    this.#held = held;
    this.#stall = stall;
    this.waitsForSaves = waitsForSaves;
    this.#onReleased = onReleased;
  }

  add(output: Output): void {
    if (this.#isClosed) {
      output.drop();
      return;
    }

    this.#ofStep.push(output);
    this.heldBytes += output.size;
    this.#awaitStepEnd();
  }

  /** Calls `action` once the output so far has moved on, and any stall is decided. It replaces an earlier action. */
  afterStep(action: () => void): void {
    this.#afterStep = action;
    this.#awaitStepEnd();
  }

  /** Makes a change hold only the output from now on. `report` is called when the earlier output has moved on. */
  changeFromHere(report: () => void): void {
    this.#laterChange ??= { place: this.#ofStep.length, report };
    this.#awaitStepEnd();
  }

  /** Waits like a message that is sent now. It gives `false` if the instance ends first. */
  passage(): Promise<boolean> {
    return new Promise((resolve) => this.add({ size: 0, release: () => resolve(true), drop: () => resolve(false) }));
  }

  /** Moves the newest output on, unless it needs another save. The caller has waited out any stall. */
  endStep(): void {
    const change = this.#laterChange;
    this.#laterChange = undefined;
    if (!change) {
      this.#moveOn(this.#takeOfStep());
      return;
    }

    this.#moveOn(this.#ofStep.splice(0, change.place));
    change.report();
    // The release may have run handlers, whose step has not ended.
    this.#awaitStepEnd();
  }

  beginSave(): void {
    this.isUnsaved = false;
    this.#current = this.waitsForSaves ? this.#takeNext() : [];
  }

  /** Call this after the save's commit. The caller has waited out any stall. */
  endSave(): void {
    const outputs = this.#current ?? [];
    this.#current = undefined;
    this.#release(outputs);
  }

  /** Drops the output that may need a save, because none will follow. Later output leaves at the end of its step. */
  giveUpSaving(): void {
    if (this.waitsForSaves) this.#drop([...this.#takeNext(), ...this.#takeOfStep()]);
    this.waitsForSaves = false;
  }

  /** Drops all output, now and from now on. */
  close(): void {
    this.#isClosed = true;
    this.#drop([...(this.#current ?? []), ...this.#takeNext(), ...this.#takeOfStep()]);
    this.#current = undefined;
  }

  get #needsSave(): boolean {
    return this.isUnsaved && this.waitsForSaves;
  }

  /** A tick that a microtask asks for runs only when the microtask queue is empty. */
  #awaitStepEnd(): void {
    if (this.#awaitsMicrotask) return;
    this.#awaitsMicrotask = true;
    queueMicrotask(() => {
      this.#awaitsMicrotask = false;
      process.nextTick(() => this.#onMicrotasksDone());
    });
  }

  #onMicrotasksDone(): void {
    // An earlier tick has added output, and its microtasks have yet to run. They will ask for another tick.
    if (this.#awaitsMicrotask) return;
    if (this.#stall.mustWait()) {
      this.#stall.whenDecided(() => this.#awaitStepEnd());
      return;
    }

    const action = this.#afterStep;
    this.#afterStep = undefined;
    this.endStep();
    action?.();
  }

  #moveOn(ofStep: Output[]): void {
    for (const output of ofStep) this.#next.push(output);
    if (this.#needsSave || this.#next.length === 0) return;

    const outputs = this.#takeNext();
    if (this.#current && this.waitsForSaves) for (const output of outputs) this.#current.push(output);
    else this.#release(outputs);
  }

  #takeOfStep(): Output[] {
    const outputs = this.#ofStep;
    this.#ofStep = [];
    return outputs;
  }

  #takeNext(): Output[] {
    const outputs = this.#next;
    this.#next = [];
    return outputs;
  }

  #release(outputs: Output[]): void {
    // If the lease turns out to be over, `check` ends the instance, which closes this gate.
    this.#held.check();
    if (this.#isClosed) {
      this.#drop(outputs);
      return;
    }

    const burst: Burst = [];
    for (const output of outputs) {
      this.heldBytes -= output.size;
      output.release(burst);
    }
    for (const member of burst) member.endBurst();

    this.#onReleased();
  }

  #drop(outputs: Output[]): void {
    for (const output of outputs) {
      this.heldBytes -= output.size;
      output.drop();
    }
  }
}
