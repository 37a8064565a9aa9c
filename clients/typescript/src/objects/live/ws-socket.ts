/**
 * The adapter for a WebSocket of the package `ws`, version 7 or 8, also inside Hono's socket.
 *
 * `ws` has no public way to write several messages at once, to see bytes arrive, or to limit one socket's messages. So
 * this file uses its private fields, and works without each of them.
 */

import type { EventEmitter } from "node:events";
import type { Socket as Stream } from "node:net";
import type { Writable } from "node:stream";
import type { Watch } from "../../core/watch/watch.js";
import type { LiveData, LiveSocket } from "./api.js";
import type { Message } from "./outbox.js";
import { SLOWEST_BYTES_PER_SECOND, type Socket } from "./sockets.js";

export const PING_SECONDS = 15;
/** A client on `ws` that gets a message and the close together is closing before its microtasks can answer. */
export const CLOSE_PAUSE_MS = 100;
/**
 * `ws` gets no further message while this much is unwritten, because it shows no progress within one write. The system
 * frees its buffer in steps of about this size, so a smaller write would have too short a deadline for a slow reader.
 */
const MAX_BUFFERED_BYTES = 1024 * 1024;
/** The sockets of a broadcast share the frame of a message up to this size. A larger one is not worth a copy. */
const MAX_SHARED_FRAME_BYTES = 4096;
const AS_TEXT = { binary: false };
const AS_BYTES = { binary: true };
const OPEN = 1;
const DATA_OPCODES = [1, 2];
const BETWEEN_FRAMES = 0;
const TOO_LARGE_CODE = "WS_ERR_UNSUPPORTED_MESSAGE_LENGTH";
const HONO_FIELDS = ["raw", "binaryType", "readyState", "url", "protocol"];

/** The parser of a socket's frames. */
interface Receiver extends Writable {
  /** 0 means no limit. */
  _maxPayload?: number;
  readonly _extensions?: Record<string, { _maxPayload?: number }>;
  readonly _state?: number;
  /** The opcode of the latest frame. */
  readonly _opcode?: number;
  /** It is 0 unless a message in several frames is under way. */
  readonly _fragmented?: number;
}

/** The writer of a socket's frames. */
interface Sender {
  readonly constructor: { frame?(data: Buffer, options: object): Buffer[] };
}

export interface Ws extends EventEmitter {
  readonly readyState: number;
  readonly bufferedAmount: number;
  readonly _socket?: Stream;
  readonly _receiver?: Receiver;
  readonly _sender?: Sender;
  readonly _isServer?: boolean;
  readonly extensions?: string;
  binaryType: string;
  send(data: Buffer, options: { binary: boolean }, written?: () => void): void;
  close(code: number, reason: string): void;
  ping(): void;
  /** Version 7 has neither. */
  pause?(): void;
  resume?(): void;
}

/** Takes what a WebSocket reads. */
export interface WsListener {
  /** @param isText Whether bytes are text that has yet to be decoded. */
  onMessage(data: LiveData, isText: boolean): void;
  /** A message was too large to be read. The socket is still open. */
  onTooLarge(): void;
  /** @param isTooLarge Whether `ws` has closed the socket for its own `maxPayload`. */
  onClosed(isTooLarge?: boolean): void;
}

/** The WebSocket of `ws` that `socket` is, or that Hono has wrapped in it. */
export function wsIn(socket: LiveSocket): Ws | undefined {
  if (isWs(socket)) return socket;
  if (!HONO_FIELDS.every((field) => field in socket)) return undefined;

  const { raw } = socket as { raw?: unknown };
  if (isWs(raw)) return raw;
  throw new TypeError(
    "socket: this socket of Hono has no WebSocket of the package ws in raw; serve it with @hono/node-server, " +
      "or pass { send, close, bufferedAmount } and report its input to what accept returns",
  );
}

function isWs(socket: unknown): socket is Ws {
  return ["on", "ping", "terminate"].every((method) => method in Object(socket));
}

/** Whether the application or its instrumentation has put a `send` of its own in the way, which must see each message. */
function isSendReplaced(ws: Ws): boolean {
  return Object.hasOwn(ws, "send") || ws.send.name !== "send" || ws.constructor.name !== "WebSocket";
}

/** Whether `ws` has read a whole message, though the socket is neither paused nor listened to. */
export function hasReadUnheard(ws: Ws): boolean {
  const receiver = ws._receiver;
  if (!receiver || ws._socket?.isPaused() || ws.listenerCount("message") > 0) return false;

  // A listener that calls `accept` for the message that it has got runs before the parser is between frames.
  const isBetweenMessages = receiver._state === BETWEEN_FRAMES && !receiver._fragmented;
  return isBetweenMessages && DATA_OPCODES.includes(receiver._opcode ?? 0);
}

export class WsSocket implements Socket {
  readonly closePauseMs = CLOSE_PAUSE_MS;
  readonly #ws: Ws;
  readonly #listener: WsListener;
  /** It is set if frames are neither masked nor compressed, and so are the same for all sockets. */
  readonly #frameOf: Sender["constructor"]["frame"];
  #isPaused = false;
  /** Whether the parser has stopped at a message that is too large. It then reads no pong either. */
  #isDiscarding = false;
  /** The seconds since the last ping, or since bytes have arrived while its answer is awaited. */
  #quietSeconds = 0;
  /** The seconds in which the last ping must be answered. It is unset once the answer has come. */
  #pongSeconds: number | undefined;
  #sentAtPing = 0;
  #bytesRead: number | undefined;

  constructor(ws: Ws, listener: WsListener) {
    this.#ws = ws;
    this.#listener = listener;
    if (ws._isServer && ws.extensions === "") this.#frameOf = ws._sender?.constructor.frame;

    ws.binaryType = "nodebuffer";
    // Version 7 gives text as a string, and has no `isBinary`.
    ws.on("message", (data: Buffer | string, isBinary?: boolean) => listener.onMessage(data, isBinary === false));
    ws.on("pong", () => {
      this.#pongSeconds = undefined;
    });
    ws.on("close", () => listener.onClosed());
    // An error is the client's breach of the protocol. `ws` has told it so with a close code.
    ws.on("error", (error?: NodeJS.ErrnoException) => listener.onClosed(error?.code === TOO_LARGE_CODE));

    // Version 7 resumes its stream whenever its parser has caught up.
    if (!ws.pause) ws._socket?.on("resume", () => this.#isPaused && this.setPaused(true));
    // The route may have paused the socket while it checked the user.
    this.setPaused(false);
  }

  get isOpen(): boolean {
    return this.#ws.readyState === OPEN;
  }

  get bufferedBytes(): number {
    return this.#ws.bufferedAmount;
  }

  /**
   * Keeps `ws` from collecting a message that is far beyond `maxBytes`. Returns `false` if that is not possible.
   *
   * `ws` would close the socket at once for such a message, ahead of the answers to earlier ones. So its listeners do
   * not get that error of the parser.
   */
  limitMessages(maxBytes: number): boolean {
    const receiver = this.#ws._receiver;
    if (typeof receiver?._maxPayload !== "number") return false;

    // The parser also applies its limit to the compressed form, which may be a little larger than the message.
    const limit = Math.ceil(maxBytes * 1.25) + 1024;
    if (receiver._maxPayload > 0 && receiver._maxPayload <= limit) return true;
    receiver._maxPayload = limit;
    for (const extension of Object.values(receiver._extensions ?? {})) extension._maxPayload = limit;

    const listeners = receiver.listeners("error");
    receiver.removeAllListeners("error").on("error", (error: NodeJS.ErrnoException) => {
      if (error.code === TOO_LARGE_CODE) this.#discardInput(receiver);
      else for (const listener of listeners) listener.call(receiver, error);
    });
    return true;
  }

  /** Lets the messages of one read share a mark, unless the application has listeners that could run between them. */
  readInSeries(watch: Watch): void {
    const ws = this.#ws;
    const receiver = ws._receiver;
    if (!receiver) return;

    const write: (chunk: Buffer) => boolean = receiver.write;
    receiver.write = (chunk: Buffer) => {
      const isAlone = ws.listenerCount("message") === 1 && ws.listenerCount("pong") === 1 && !ws.listenerCount("ping");
      return isAlone ? watch.series(() => write.call(receiver, chunk)) : write.call(receiver, chunk);
    };
  }

  send(message: Message): Promise<void> | undefined {
    const { text, bytes } = message;
    const ws = this.#ws;
    if (ws.readyState !== OPEN) return undefined;

    const options = text === undefined ? AS_BYTES : AS_TEXT;
    // A write that fails also closes the socket, which the listener then learns.
    if (ws.bufferedAmount + bytes.length >= MAX_BUFFERED_BYTES)
      return new Promise((done) => ws.send(bytes, options, done));

    if (this.#frameOf && ws._socket && bytes.length <= MAX_SHARED_FRAME_BYTES && !isSendReplaced(ws)) {
      message.frame ??= Buffer.concat(this.#frameOf(bytes, { fin: true, opcode: options.binary ? 2 : 1 }));
      ws._socket.write(message.frame);
    } else {
      ws.send(bytes, options);
    }
    return undefined;
  }

  setCorked(isCorked: boolean): void {
    if (isCorked) this.#ws._socket?.cork();
    else this.#ws._socket?.uncork();
  }

  setPaused(isPaused: boolean): void {
    const input = this.#ws.pause ? this.#ws : this.#ws._socket;
    this.#isPaused = isPaused;
    if (isPaused) input?.pause?.();
    else input?.resume?.();
  }

  /** `ws` has its own deadline for the client's answer. */
  close(code: number, reason: string): void {
    this.#ws.close(code, reason);
  }

  checkSilence(sentBytes: number): boolean {
    if (this.#isDiscarding) return false;
    const bytesRead = this.#ws._socket?.bytesRead;
    const hasRead = bytesRead !== this.#bytesRead;
    this.#bytesRead = bytesRead;

    this.#quietSeconds++;
    if (this.#pongSeconds === undefined) {
      if (this.#quietSeconds >= PING_SECONDS) this.#ping(sentBytes);
      return false;
    }

    // A client cannot answer in the middle of a frame that it is sending.
    if (hasRead) this.#quietSeconds = 0;
    return this.#quietSeconds >= this.#pongSeconds;
  }

  #ping(sentBytes: number): void {
    // The client sees the ping only after it has read the earlier output.
    this.#pongSeconds = PING_SECONDS + (sentBytes - this.#sentAtPing) / SLOWEST_BYTES_PER_SECOND;
    this.#sentAtPing = sentBytes;
    this.#quietSeconds = 0;
    this.#ws.ping();
  }

  /** The stream must go on reading, because a client that is still sending may not read its close. */
  #discardInput(receiver: Receiver): void {
    this.#isDiscarding = true;
    receiver.write = () => true;
    this.#ws._socket?.resume();
    this.#listener.onTooLarge();
  }
}
