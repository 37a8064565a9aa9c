/**
 * Writes one socket's output in order, and gives up a client that does not read or answer (N6).
 *
 * It knows nothing of instances: what it gets has passed the gate already.
 */

import { unscoped } from "../../core/scope.js";
import { isThenable } from "../../core/waiting.js";
import { type Close, FAILED, SILENT, TOO_SLOW } from "./closing.js";
import type { Lanes } from "./lanes.js";
import { type Burst, type Item, MAX_OUTPUT_BYTES, Outbox } from "./outbox.js";
import { SLOWEST_BYTES_PER_SECOND, type Socket } from "./sockets.js";
import type { Ticker, Ticking } from "./ticker.js";

export const WRITE_SECONDS = 30;

/** What a pump needs of its connection. */
export interface PumpOwner {
  /** The pump has closed the socket, and has dropped its output. */
  onGivenUp(close: Close): void;
  onSocketError(error: unknown): void;
  /** The code that the client gets for `close`. */
  codeFor(close: Close): number;
}

export class Pump implements Ticking {
  /** It is unset until the connection has an instance. Before that, there is at most a close to write. */
  lanes: Lanes | undefined;
  readonly #owner: PumpOwner;
  readonly #ticker: Ticker;
  readonly #outbox = new Outbox();
  /** It is unset once the socket must get no further call. */
  #socket: Socket | undefined;
  /** The close that waits behind the output. */
  #close: Close | undefined;
  #isPaused = false;
  #isWriting = false;
  /** Whether output waits for the pacer, and not for the client. */
  #isHeldBack = false;
  /** The size of the message whose `send` is awaited. */
  #awaitedBytes = 0;
  /** The size of all messages that the socket has got. */
  #sentBytes = 0;
  #lastSentAt = Number.NEGATIVE_INFINITY;
  /** How much had been written at the last tick. */
  #writtenBytes = 0;
  /** The seconds that the write under way has left. */
  #writeSeconds: number | undefined;

  constructor(socket: Socket, owner: PumpOwner, ticker: Ticker) {
    this.#owner = owner;
    this.#ticker = ticker;
    if (!socket.isOpen) return;
    this.#socket = socket;
    ticker.add(this);
  }

  /** Whether either side has closed the socket. */
  get isClosed(): boolean {
    return !this.#socket || this.#close !== undefined;
  }

  /** Queues an item. Writing begins at the end of the burst. */
  write(item: Item, burst: Burst): void {
    if (this.isClosed) return;
    if (!this.#outbox.isInBurst) burst.push(this);
    this.#outbox.add(item);
  }

  endBurst(): void {
    if (this.#outbox.endBurst(this.#bytesUnderWay, this.#isHeldBack) > MAX_OUTPUT_BYTES) this.#giveUp(TOO_SLOW);
    else this.#flush();
  }

  setPaused(isPaused: boolean): void {
    if (this.#isPaused === isPaused || this.isClosed) return;
    this.#isPaused = isPaused;
    void this.#attempt(() => this.#socket?.setPaused(isPaused));
  }

  /** Closes the socket behind its output. */
  close(close: Close): void {
    if (this.isClosed) return;
    // A paused socket would not read the client's answer to the close.
    this.setPaused(false);
    this.#close = close;
    this.#flush();
  }

  /** Drops the output and the socket. Call this when the client has closed it. */
  stop(): void {
    this.#socket = undefined;
    this.#outbox.clear();
    this.#ticker.delete(this);
  }

  tick(): void {
    const underWay = this.#bytesUnderWay;
    const written = this.#sentBytes - underWay;
    if (underWay === 0 || written > this.#writtenBytes) this.#writeSeconds = undefined;
    this.#writtenBytes = written;

    if (underWay > 0) {
      // A ping would wait behind this write, so only the write's deadline applies.
      this.#writeSeconds ??= WRITE_SECONDS + underWay / SLOWEST_BYTES_PER_SECOND;
      if (this.#writeSeconds <= 0) this.#giveUp(TOO_SLOW);
      else this.#writeSeconds--;
      return;
    }

    // A paused socket cannot read the answer to a ping.
    if (this.#isPaused || this.isClosed) return;
    if (this.#socket?.checkSilence(this.#sentBytes)) this.#giveUp(SILENT);
  }

  /** What the socket has got, and has not yet written. */
  get #bytesUnderWay(): number {
    return Math.max(this.#awaitedBytes, this.#socket?.bufferedBytes ?? 0);
  }

  /** Writes what waits, now or in its turn. */
  #flush(place: "front" | "back" = "back"): void {
    const socket = this.#socket;
    if (!socket || this.#isWriting || this.#isHeldBack) return;
    if (!this.lanes) {
      this.#writeTo(socket);
      return;
    }

    const { pacer, arrivals, traffic } = this.lanes;
    const lane = this.#sentBytes === 0 ? arrivals : traffic;
    if (pacer.mayRun(lane)) {
      const began = performance.now();
      this.#writeTo(socket);
      pacer.charge(performance.now() - began);
      return;
    }

    const resume = (): void => {
      this.#isHeldBack = false;
      this.#flush();
    };
    this.#isHeldBack = true;
    pacer.enqueue(lane, resume, place);
  }

  #writeTo(socket: Socket): void {
    this.#isWriting = true;
    socket.setCorked(true);
    try {
      const writing = this.#sendUntilFull(socket);
      if (writing !== undefined) void this.#flushAfter(writing);
      else this.#isWriting = false;
    } catch (error) {
      this.#fail(error);
    }
    socket.setCorked(false);

    if (this.#close && !this.#isWriting) this.#closeAfterPause(this.#close);
  }

  /** Returns the write for which the next item must wait, or nothing if the outbox is empty. */
  #sendUntilFull(socket: Socket): PromiseLike<unknown> | undefined {
    const sentBefore = this.#sentBytes;
    for (let item = this.#outbox.take(); item; item = this.#outbox.take()) {
      if (typeof item === "function") {
        item();
        continue;
      }

      // An empty message counts as a byte, so that its write has a deadline too.
      const size = item.bytes.length || 1;
      this.#sentBytes += size;
      const writing = socket.send(item);
      if (isThenable(writing)) {
        this.#awaitedBytes = size;
        return writing;
      }
    }

    if (this.#sentBytes > sentBefore) this.#lastSentAt = performance.now();
    return undefined;
  }

  async #flushAfter(writing: PromiseLike<unknown>): Promise<void> {
    try {
      await writing;
    } catch (error) {
      return this.#fail(error);
    }

    this.#lastSentAt = performance.now();
    this.#awaitedBytes = 0;
    this.#isWriting = false;
    this.#flush("front");
  }

  #closeAfterPause(close: Close): void {
    const pauseMs = this.#socket?.closePauseMs;
    const leftMs = pauseMs ? this.#lastSentAt + pauseMs - performance.now() : 0;
    if (leftMs <= 0) this.#closeNow(close);
    else unscoped(() => setTimeout(() => this.#closeAfterPause(close), Math.ceil(leftMs)));
  }

  #closeNow(close: Close): void {
    const socket = this.#socket;
    this.stop();
    void this.#attempt(() => socket?.close(this.#owner.codeFor(close), close.reason));
  }

  #fail(error: unknown): void {
    // A write that the client's close has interrupted is no failure.
    if (!this.#socket) return;
    this.#owner.onSocketError(error);
    this.#giveUp(FAILED);
  }

  /** Closes the socket without waiting for the gate, the output or the client. */
  #giveUp(close: Close): void {
    this.setPaused(false);
    this.#closeNow(close);
    this.#owner.onGivenUp(close);
  }

  /** A socket may be the application's code, so each call of it may throw or return a promise. */
  async #attempt(call: () => unknown): Promise<void> {
    try {
      await call();
    } catch (error) {
      this.#owner.onSocketError(error);
    }
  }
}
