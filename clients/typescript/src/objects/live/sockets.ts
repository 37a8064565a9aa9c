/** The one form in which a pump sees all sockets, and the adapter for those that the application makes. */

import type { LiveSocket } from "./api.js";
import type { Message } from "./outbox.js";

/** The deadlines of writes and pings grow with the output, so that a client this slow keeps its connection. */
export const SLOWEST_BYTES_PER_SECOND = 16 * 1024;

export interface Socket {
  readonly isOpen: boolean;
  /** The bytes that `send` has taken and not yet written. */
  readonly bufferedBytes: number;
  /** The least time between the last message and the close. */
  readonly closePauseMs: number;
  /** If it returns a promise, the next message and the close wait for that. */
  send(message: Message): unknown;
  /** While it is corked, the socket collects messages for one write. */
  setCorked(isCorked: boolean): void;
  setPaused(isPaused: boolean): unknown;
  close(code: number, reason: string): unknown;
  /**
   * Returns whether the client has been silent for too long. Call it for each second in which the client could answer.
   * @param sentBytes The size of all messages so far.
   */
  checkSilence(sentBytes: number): boolean;
}

/** Anything that can send and close. The application reports its input. */
export class PlainSocket implements Socket {
  readonly isOpen = true;
  readonly closePauseMs = 0;
  readonly #socket: LiveSocket;

  constructor(socket: LiveSocket) {
    this.#socket = socket;
  }

  get bufferedBytes(): number {
    return this.#socket.bufferedAmount ?? 0;
  }

  send({ text, bytes }: Message): unknown {
    return this.#socket.send(text ?? bytes);
  }

  setCorked(): void {}

  setPaused(isPaused: boolean): unknown {
    return isPaused ? this.#socket.pause?.() : this.#socket.resume?.();
  }

  close(code: number, reason: string): unknown {
    return this.#socket.close(code, reason);
  }

  checkSilence(): boolean {
    return false;
  }
}
