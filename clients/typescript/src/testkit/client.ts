/** A client of a live object, without a network. */

import { Changes } from "../core/waiting.js";
import type { LiveData, LiveInput, LiveSocket } from "../objects/live/api.js";

/** What {@link TestShards.connect} returns. */
export interface TestClient {
  /** The code with which either side has closed the connection. It is `undefined` until then. */
  readonly closeCode: number | undefined;
  /** The reason that came with the server's close. */
  readonly closeReason: string;
  /** Sends a message, and does not wait for its handler. After a close it does nothing. */
  send(data: LiveData): void;
  /** Takes the next message. It throws if the connection closes instead, or if none comes in time. */
  receive(): Promise<LiveData>;
  /** Waits for the close, and returns its code. It throws if a message comes first, or no close comes in time. */
  closed(): Promise<number>;
  /** Closes the connection, behind the messages that were sent. */
  close(): void;
}

export class MemoryClient implements TestClient {
  closeCode: number | undefined;
  closeReason = "";
  readonly #input: LiveInput;
  readonly #timeoutMs: number;
  readonly #changed = new Changes();
  readonly #received: LiveData[] = [];
  /** The messages and the close that wait while the server reads no input. */
  readonly #unread: (() => void)[] = [];
  #isPaused = false;

  constructor(accept: (socket: LiveSocket) => LiveInput, timeoutMs: number) {
    this.#timeoutMs = timeoutMs;
    this.#input = accept({
      send: (data) => this.#onMessage(data),
      close: (code, reason) => this.#onClose(code, reason),
      pause: () => {
        this.#isPaused = true;
      },
      resume: () => {
        this.#isPaused = false;
        queueMicrotask(() => this.#deliver());
      },
    });
  }

  send(data: LiveData): void {
    if (this.closeCode !== undefined) return;
    this.#unread.push(() => this.#input.receive(data));
    this.#deliver();
  }

  async receive(): Promise<LiveData> {
    await this.#until("a message");
    const data = this.#received.shift();
    if (data !== undefined) return data;
    throw new Error(`no message has come: the connection was closed with ${this.closeCode} ${this.closeReason}`.trim());
  }

  async closed(): Promise<number> {
    await this.#until("the close");
    const [data] = this.#received;
    if (data === undefined) return this.closeCode as number;
    throw new Error(`a message has come before the close: ${String(data).slice(0, 200)}`);
  }

  close(): void {
    if (this.closeCode !== undefined) return;
    this.#onClose(1000, "");
    this.#unread.push(this.#input.closed);
    this.#deliver();
  }

  #deliver(): void {
    while (!this.#isPaused && this.#unread.length > 0) this.#unread.shift()?.();
  }

  #onMessage(data: LiveData): void {
    if (this.closeCode !== undefined) return;
    this.#received.push(typeof data === "string" ? data : new Uint8Array(data));
    this.#changed.notify();
  }

  #onClose(code: number, reason: string): void {
    if (this.closeCode !== undefined) return;
    this.closeCode = code;
    this.closeReason = reason;
    this.#changed.notify();
  }

  /** Waits until there is a message or a close. */
  async #until(what: string): Promise<void> {
    const deadline = performance.now() + this.#timeoutMs;
    while (this.#received.length === 0 && this.closeCode === undefined) {
      const leftMs = deadline - performance.now();
      if (leftMs <= 0) throw new Error(`gave up waiting for ${what}`);
      await this.#changed.next(leftMs);
    }
  }
}
