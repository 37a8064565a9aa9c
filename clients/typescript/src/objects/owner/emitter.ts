/**
 * Sends the items of a task's output to the holder, which buffers and stores them.
 *
 * Most items are sent without waiting for an answer. After each window of items, one is sent as a request, which the
 * holder answers once its buffer has room. `emit` waits for that answer, and so slows down a fast task.
 */

import { blockAssignment } from "../../core/scope.js";
import type { Stopwatch, TimedAttempt } from "../../core/stopwatch.js";
import { unlessAborted } from "../../core/waiting.js";
import { ObjectError } from "../errors.js";
import type { Emit } from "../wire.js";
import type { OwnerContext } from "./context.js";

/** After this many items or bytes, the emitter asks the holder for room. */
const WINDOW = { items: 256, bytes: 256 * 1024 };
/**
 * The most that may be sent while a request for room is unanswered. Only a task that does not await `emit` can reach
 * this limit.
 */
const MAX_AHEAD = { items: 100_000, bytes: 64 * 1024 * 1024 };

export class Emitter {
  readonly #context: OwnerContext;
  readonly #attempt: TimedAttempt;
  readonly #stopwatch: Stopwatch;
  readonly #encode: (item: unknown) => string;
  /** What was sent since the last request for room. */
  #sent = { items: 0, bytes: 0 };
  /** The request for room that is unanswered, if there is one. */
  #room: Promise<void> | undefined;
  #failure: { readonly error: unknown } | undefined;

  /** `encode` throws if the item must not be sent. */
  constructor(context: OwnerContext, attempt: TimedAttempt, stopwatch: Stopwatch, encode: (item: unknown) => string) {
    this.#context = context;
    this.#attempt = attempt;
    this.#stopwatch = stopwatch;
    this.#encode = encode;
  }

  /** Sends one item. The task need not await the result, so an error is also kept for `throwIfFailed`. */
  readonly emit = (item: unknown): Promise<void> => {
    try {
      // After a refused item, refuse all later ones. Otherwise readers would get an output with a hidden gap.
      this.throwIfFailed();
      if (blockAssignment()) {
        throw new ObjectError("NESTED_TURN", "emit was used inside a turn, which must not wait for it");
      }
      this.#send(this.#encode(item));
      return this.#room ?? Promise.resolve();
    } catch (error) {
      this.#failure ??= { error };
      return this.#handled(Promise.reject(error));
    }
  };

  throwIfFailed(): void {
    if (this.#failure) throw this.#failure.error;
  }

  #send(text: string): void {
    const line: Emit = { type: "emit", attempt: this.#attempt.number, items: [text] };
    const sent = this.#sent;
    sent.items++;
    sent.bytes += Buffer.byteLength(text);
    if (sent.items > MAX_AHEAD.items || sent.bytes > MAX_AHEAD.bytes) {
      throw new ObjectError("OVERLOADED", "output: too many items wait to be stored; await each emit");
    }

    const isWindowFull = sent.items >= WINDOW.items || sent.bytes >= WINDOW.bytes;
    if (isWindowFull && !this.#room) this.#room = this.#handled(this.#stopwatch.pausedFor(this.#askForRoom(line)));
    else this.#context.store.tellUnnumbered(line);
  }

  async #askForRoom(line: Emit): Promise<void> {
    const { store, pacer } = this.#context;
    this.#sent = { items: 0, bytes: 0 };
    await unlessAborted(this.#attempt.signal, store.ask(line));
    // After a move or an outage, all attempts get their answers together. Spread them over the event loop's iterations.
    await pacer.wait();
    this.#room = undefined;
  }

  /** Records a failure of `emitting`, which also keeps Node.js from reporting it as an unhandled rejection. */
  #handled(emitting: Promise<void>): Promise<void> {
    emitting.catch((error) => {
      this.#failure ??= { error };
    });
    return emitting;
  }
}
