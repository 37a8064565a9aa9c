/**
 * Holds back a request's input and output after a stall (a blocked event loop), until the holder has said whether its
 * shard is still ours.
 *
 * If the shard is kept, the request goes on as if nothing had happened. If it is lost, the held output is dropped.
 */

import type { Duplex } from "node:stream";
import type { StallWait } from "../core/interface.js";
import { intercept, type Method } from "./intercept.js";

/**
 * The most input events of one request that are held. A further event is delivered at once. Delivery checks the expired
 * lease without waiting for the holder, so the shard is then lost.
 */
const MAX_HELD_EVENTS = 4096;

/**
 * Holds output back in the socket's own write buffer. To the application, this looks like a caller that reads slowly.
 */
export class HeldOutput {
  readonly #socket: Duplex;
  readonly #outputOnLoss: string | Buffer | undefined;
  readonly #original: Record<"_write" | "_writev", Method>;
  /** The write that is held. There is only one, because a stream begins its next write when the last has ended. */
  #held: (() => void) | undefined;

  /** `outputOnLoss` is sent instead of the held output if the shard is lost. */
  constructor(socket: Duplex, outputOnLoss: string | Buffer | undefined) {
    this.#socket = socket;
    this.#outputOnLoss = outputOnLoss;
    const hold = (name: "_write" | "_writev"): Method =>
      intercept(socket, name, (...args) => {
        this.#held = () => this.#original[name](...args);
      });
    this.#original = { _write: hold("_write"), _writev: hold("_writev") };
  }

  send(): void {
    Object.assign(this.#socket, this.#original);
    this.#held?.();
  }

  drop(): void {
    const socket = this.#socket;
    if (this.#outputOnLoss === undefined || socket.destroyed) socket.destroy();
    else this.#original._write(Buffer.from(this.#outputOnLoss), "buffer", () => socket.destroy());
  }
}

/** Holds the events of one emitter, and delivers them later in their order. */
export class HeldInput {
  #count = 0;

  /** Whether any event is held. Later events must then be held too, to keep their order. */
  get isWaiting(): boolean {
    return this.#count > 0;
  }

  /**
   * Holds an event if the holder's answer is awaited, and calls `deliver` after the answer. Returns whether it held it.
   */
  tryHold(stall: StallWait | undefined, deliver: () => unknown): boolean {
    if (!stall?.mustWait() || this.#count >= MAX_HELD_EVENTS) return false;
    this.#count++;
    void stall.decided.then(() => {
      this.#count--;
      deliver();
    });
    return true;
  }
}
