/**
 * Gives all sockets one form, and closes those whose client does not read or answer (N6).
 *
 * A "wire" is a socket in that form. It knows nothing of instances: what it gets has passed the gate already.
 */

import type { EventEmitter } from "node:events";
import type { Writable } from "node:stream";
import { inspect, types } from "node:util";
import { isThenable } from "../../core/waiting.js";
import type { LiveData, LiveSocket } from "./api.js";
import { type Close, FAILED, SILENT, TOO_SLOW } from "./closes.js";
import type { Ticker, Ticking } from "./ticker.js";

/** The most unwritten output of one socket, not counting its largest message. */
const MAX_UNWRITTEN_BYTES = 16 * 1024 * 1024;
const WRITE_SECONDS = 30;
const PING_SECONDS = 15;
/** The deadlines of writes and pings grow with the output, so that a client this slow keeps its connection. */
const SLOWEST_BYTES_PER_SECOND = 16 * 1024;
const AS_TEXT = { binary: false };
const AS_BYTES = { binary: true };
const OPEN = 1;

/** An outgoing message. It is encoded once, however many sockets get it. */
export class Message {
  readonly text: string | undefined;
  /** A copy, because the application may reuse its buffer while the message waits. */
  readonly bytes: Buffer;

  constructor(data: LiveData) {
    checkData(data);
    this.text = typeof data === "string" ? data : undefined;
    this.bytes = Buffer.from(data);
  }
}

export function checkData(data: unknown): void {
  if (typeof data === "string" || types.isUint8Array(data)) return;
  throw new TypeError(`data: ${inspect(data, { depth: 0 })} is not accepted; expected a string or a Uint8Array`);
}

/** What a wire reports to its connection. */
export interface Listener {
  onMessage(data: LiveData, size: number): void;
  /** The client has gone, or the wire has given it up. */
  onGone(): void;
  onSocketError(error: unknown): void;
  /** The code that the client gets for `close`. */
  codeFor(close: Close): number;
}

/** A connection of the package `ws`. */
interface WebSocket extends EventEmitter {
  readonly readyState: number;
  readonly bufferedAmount: number;
  /** `ws` has no public way to write several messages at once. */
  readonly _socket?: Writable;
  binaryType: string;
  send(data: Buffer, options: { binary: boolean }): void;
  close(code: number, reason: string): void;
  ping(): void;
  pause(): void;
  resume(): void;
}

export function wireFor(socket: LiveSocket, listener: Listener, ticker: Ticker): Wire {
  if (typeof socket?.send !== "function" || typeof socket.close !== "function") {
    throw new TypeError("socket: expected a WebSocket of the package ws, or an object with send and close");
  }
  const isWs = "on" in socket && "ping" in socket && "terminate" in socket;
  return isWs ? new WsWire(socket as unknown as WebSocket, listener, ticker) : new PlainWire(socket, listener, ticker);
}

export abstract class Wire implements Ticking {
  /** Whether either side has closed the socket. */
  isClosed = false;
  protected readonly listener: Listener;
  protected isPaused = false;
  /** The size of all messages so far. */
  protected sent = 0;
  readonly #ticker: Ticker;
  #isCorked = false;
  /** The size of the largest message since all output was last written. */
  #largest = 0;
  /** How much had been written at the last tick. */
  #written = 0;
  /** The seconds that the write under way has left. */
  #writeSeconds: number | undefined;

  constructor(listener: Listener, ticker: Ticker) {
    this.listener = listener;
    this.#ticker = ticker;
    ticker.add(this);
  }

  protected abstract get unwritten(): number;
  protected abstract send(message: Message): void;
  protected abstract setCorked(isCorked: boolean): void;
  protected abstract applyPause(): void;
  /** Closes the socket behind its output, and calls `stopTicking` once no deadline is needed. */
  protected abstract closeSocket(close: Close): void;

  /** Writes a message. At the first one, the wire adds itself to `corked`, whose members the caller must `flush`. */
  write(message: Message, corked: Wire[]): void {
    if (this.isClosed) return;
    if (!this.#isCorked) {
      if (this.unwritten === 0) this.#largest = 0;
      this.#isCorked = true;
      this.setCorked(true);
      corked.push(this);
    }

    const size = message.bytes.length;
    this.sent += size;
    if (size > this.#largest) this.#largest = size;
    this.send(message);
  }

  flush(): void {
    this.#isCorked = false;
    this.setCorked(false);
    if (this.unwritten - this.#largest > MAX_UNWRITTEN_BYTES) this.giveUp(TOO_SLOW);
  }

  setPaused(isPaused: boolean): void {
    if (this.isPaused === isPaused || this.isClosed) return;
    this.isPaused = isPaused;
    this.applyPause();
  }

  close(close: Close): void {
    if (this.isClosed) return;
    // A paused socket would not read the client's answer to the close.
    this.setPaused(false);
    this.isClosed = true;
    this.closeSocket(close);
  }

  /** Call this when the client has closed the socket. */
  onClosed(): void {
    this.isClosed = true;
    this.stopTicking();
    this.listener.onGone();
  }

  tick(): void {
    const { unwritten } = this;
    const written = this.sent - unwritten;
    if (unwritten === 0 || written > this.#written) this.#writeSeconds = undefined;
    this.#written = written;
    if (unwritten === 0) return;

    this.#writeSeconds ??= WRITE_SECONDS + unwritten / SLOWEST_BYTES_PER_SECOND;
    if (this.#writeSeconds <= 0) this.giveUp(TOO_SLOW);
    else this.#writeSeconds--;
  }

  /** Closes the socket without waiting for the gate or the client. */
  protected giveUp(close: Close): void {
    this.close(close);
    this.onClosed();
  }

  protected stopTicking(): void {
    this.#ticker.delete(this);
  }
}

class WsWire extends Wire {
  readonly #socket: WebSocket;
  #secondsSincePing = 0;
  /** The seconds in which the last ping must be answered. It is unset once the answer has come. */
  #pongSeconds: number | undefined;
  #sentAtPing = 0;

  constructor(socket: WebSocket, listener: Listener, ticker: Ticker) {
    super(listener, ticker);
    this.#socket = socket;

    socket.binaryType = "nodebuffer";
    socket.on("message", (data: Buffer, isBinary: boolean) => {
      listener.onMessage(isBinary ? data : data.toString(), data.length);
    });
    socket.on("pong", () => {
      this.#pongSeconds = undefined;
    });
    socket.on("close", () => this.onClosed());
    // An error is the client's breach of the protocol. `ws` has told it so with a close code.
    socket.on("error", () => this.onClosed());

    // The route may have paused the socket while it checked the user, and the client may have left meanwhile.
    socket.resume();
    if (socket.readyState === OPEN) return;
    this.isClosed = true;
    this.stopTicking();
  }

  protected get unwritten(): number {
    return this.#socket.bufferedAmount;
  }

  protected send({ text, bytes }: Message): void {
    if (this.#socket.readyState === OPEN) this.#socket.send(bytes, text === undefined ? AS_BYTES : AS_TEXT);
  }

  protected setCorked(isCorked: boolean): void {
    if (isCorked) this.#socket._socket?.cork();
    else this.#socket._socket?.uncork();
  }

  protected applyPause(): void {
    if (this.isPaused) this.#socket.pause();
    else this.#socket.resume();
  }

  protected closeSocket(close: Close): void {
    // `ws` has its own deadline for the client's answer.
    this.stopTicking();
    this.#socket.close(this.listener.codeFor(close), close.reason);
  }

  override tick(): void {
    super.tick();
    // A paused socket cannot read the answer to a ping.
    if (this.isPaused || this.isClosed) return;

    this.#secondsSincePing++;
    if (this.#pongSeconds !== undefined) {
      if (this.#secondsSincePing >= this.#pongSeconds) this.giveUp(SILENT);
    } else if (this.#secondsSincePing >= PING_SECONDS) {
      this.#ping();
    }
  }

  #ping(): void {
    // The client sees the ping only after it has read the earlier output.
    this.#pongSeconds = PING_SECONDS + (this.sent - this.#sentAtPing) / SLOWEST_BYTES_PER_SECOND;
    this.#sentAtPing = this.sent;
    this.#secondsSincePing = 0;
    this.#socket.ping();
  }
}

/** Any other socket. It is the application's code, so each call of it may throw or return a promise. */
class PlainWire extends Wire {
  /** It is unset once the socket must get no further call. */
  #socket: LiveSocket | undefined;
  /** The first of these messages is being written, and the others wait for that. */
  #queue: Message[] = [];
  #queuedBytes = 0;
  /** The close that waits behind the queue. */
  #close: Close | undefined;

  constructor(socket: LiveSocket, listener: Listener, ticker: Ticker) {
    super(listener, ticker);
    this.#socket = socket;
  }

  protected get unwritten(): number {
    return this.#queuedBytes + (this.#socket?.bufferedAmount ?? 0);
  }

  protected send(message: Message): void {
    this.#queue.push(message);
    this.#queuedBytes += message.bytes.length;
    if (this.#queue.length === 1) void this.#writeQueue();
  }

  protected setCorked(): void {}

  protected applyPause(): void {
    void this.#attempt(() => (this.isPaused ? this.#socket?.pause?.() : this.#socket?.resume?.()));
  }

  protected closeSocket(close: Close): void {
    this.#close = close;
    if (this.#queue.length === 0) this.#closeNow(close);
  }

  protected override giveUp(close: Close): void {
    this.#closeNow(close);
    this.onClosed();
  }

  override onClosed(): void {
    this.#socket = undefined;
    this.#queue = [];
    super.onClosed();
  }

  /** It runs to its end at once, unless the socket returns a promise. */
  async #writeQueue(): Promise<void> {
    try {
      for (let [message] = this.#queue; message; [message] = this.#queue) {
        const writing = this.#socket?.send(message.text ?? message.bytes);
        if (isThenable(writing)) await writing;
        this.#queue.shift();
        this.#queuedBytes -= message.bytes.length;
      }
      if (this.#close) this.#closeNow(this.#close);
    } catch (error) {
      // A write that the client's close has interrupted is no failure.
      if (this.#socket) this.listener.onSocketError(error);
      this.giveUp(FAILED);
    }
  }

  #closeNow(close: Close): void {
    const socket = this.#socket;
    this.#socket = undefined;
    this.stopTicking();
    void this.#attempt(() => socket?.close(this.listener.codeFor(close), close.reason));
  }

  async #attempt(call: () => unknown): Promise<void> {
    try {
      await call();
    } catch (error) {
      this.listener.onSocketError(error);
    }
  }
}
