/**
 * What followers and remote watchers have in common: a long poll that is repeated, and a wait that a signal can end.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { hasCode } from "../errors.js";
import type { Answers, Reading } from "../wire.js";
import type { Caller } from "./caller.js";

export const ASK_AGAIN_AFTER_MS = 200;

/** Asks until there is an answer or a lasting error. Returns nothing once `abandon` aborts, or the process has left. */
export async function poll<Q extends Reading>(
  caller: Caller,
  question: Q,
  abandon: AbortSignal,
): Promise<Answers[Q["type"]] | undefined> {
  const isOver = (): boolean => abandon.aborted || caller.store.hasLeft;
  while (!isOver()) {
    try {
      return await caller.read(question, abandon);
    } catch (error) {
      if (isOver()) break;
      if (!hasCode(error, "UNREACHABLE", "STORE_UNAVAILABLE", "OVERLOADED", "OUTCOME_UNKNOWN")) throw error;
      await sleep(ASK_AGAIN_AFTER_MS);
    }
  }
  return undefined;
}

/** One follower or watcher. */
export class Subscriber {
  stopped = false;
  readonly #signal: AbortSignal | undefined;
  readonly #onStop: () => void;
  #wake: (() => void) | undefined;

  /** `onStop` runs as soon as `signal` aborts, even if the reader never asks for more. */
  constructor(signal: AbortSignal | undefined, onStop: () => void) {
    this.#signal = signal;
    this.#onStop = onStop;
    signal?.addEventListener("abort", this.stop);
  }

  /** Waits until `wake` or `stop` is called. */
  wait(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  wake(): void {
    this.#wake?.();
  }

  readonly stop = (): void => {
    if (this.stopped) return;
    this.stopped = true;
    this.#signal?.removeEventListener("abort", this.stop);
    this.#onStop();
    this.wake();
  };
}
