/**
 * The exchange of an `upgrade` request, which is answered on its socket: a WebSocket's handshake, then its connection.
 *
 * It collects the head that the application writes, and checks it before it is sent. An open WebSocket keeps its entry.
 * When its shard moves, it is closed with a code that tells the client to connect again.
 */

import type { EventEmitter } from "node:events";
import type { IncomingMessage } from "node:http";
import type { Duplex } from "node:stream";
import { type Problem, rawResponse } from "../responses/problem.js";
import { Exchange, type Receiver } from "./exchange.js";
import { MEMBER_HEADER } from "./gateway-headers.js";
import { HeldInput } from "./held.js";
import { callBack, intercept, type Method, observeListeners } from "./intercept.js";

/** The close codes of the WebSocket protocol. */
const INTERNAL_ERROR = 1011;
const SERVICE_RESTART = 1012;
const MAX_HEAD_BYTES = 128 * 1024;

/** A connection of the package `ws`. */
interface WebSocket extends EventEmitter {
  send: Method;
  close(code: number): void;
}

export class UpgradeExchange<S, L> extends Exchange<S, L> {
  readonly #socket: Duplex;
  readonly #original: Record<"write" | "end", Method>;
  /** The stage `other` means that the application has sent an answer that opens no WebSocket. */
  #stage: "handshake" | "open" | "closing" | "other" | "dropped" = "handshake";
  /** What the application has written of its head, one character for each byte. */
  #head = "";
  #webSocket: WebSocket | undefined;

  constructor(request: IncomingMessage, socket: Duplex, receiver: Receiver) {
    super(request, receiver);
    this.#socket = socket;
    this.#original = {
      write: intercept(socket, "write", (...args) => this.#output("write", args)),
      end: intercept(socket, "end", (...args) => {
        this.#output("end", args);
        return socket;
      }),
    };
    // Node.js has removed its own error listener from an upgraded socket, so an error would end the process.
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      // With `ws`, the exchange ends at the WebSocket's own `close`, because it may still have messages to deliver.
      if (!this.#webSocket) this.answered();
      this.after(receiver.graceMs, () => this.release());
    });
  }

  answer(problem: Problem): void {
    if (this.#stage === "open") this.#close(INTERNAL_ERROR);
    else if (this.#stage === "other") this.#socket.destroy();
    else if (this.#stage === "handshake") {
      this.#stage = "dropped";
      this.#original.end(this.#withMemberHeader(rawResponse(problem)), () => this.#socket.destroy());
      this.#dropInput();
    }
  }

  protected endSubscription(): void {
    if (this.#stage === "open") this.#close(SERVICE_RESTART);
  }

  protected outputOnLoss(unknown: Problem): string | Buffer | undefined {
    if (this.#stage === "handshake") return this.#withMemberHeader(rawResponse(unknown));
    return this.#stage === "open" ? closeFrame(SERVICE_RESTART) : undefined;
  }

  #output(method: "write" | "end", args: unknown[]): unknown {
    // The check may answer in the application's place, which changes the stage.
    if (this.#stage === "handshake") this.checkOutput();
    if (this.#stage === "handshake") return this.#collectHead(method, args);
    if (this.#stage !== "dropped") return this.#original[method](...args);
    callBack(args, new Error("the connection is closed"));
    return false;
  }

  /** Buffers the application's output until the head is complete. Then it checks the head, and sends it. */
  #collectHead(method: "write" | "end", args: unknown[]): unknown {
    this.#head += bytesOf(args).toString("latin1");
    const length = this.#head.indexOf("\r\n\r\n");
    if (length < 0 && method === "write" && this.#head.length < MAX_HEAD_BYTES) {
      callBack(args);
      return true;
    }

    const head = this.#head.slice(0, Math.max(length, 0));
    const status = Number(head.split(" ", 2)[1]);
    const substitute = this.substitute(status, (name) => headerPattern(name).exec(head)?.[1]);
    if (substitute) {
      this.answer(substitute);
      return this.#output(method, args);
    }

    this.#stage = status === 101 && this.request.headers.upgrade?.toLowerCase() === "websocket" ? "open" : "other";
    if (this.#stage === "open") process.nextTick(() => this.#onOpen());
    else if (method === "end") this.answered();

    const callback = args.find((arg) => typeof arg === "function");
    return this.#original[method](this.#withMemberHeader(this.#head), "latin1", callback);
  }

  #withMemberHeader(response: string): string {
    const { memberId } = this.receiver;
    const length = response.indexOf("\r\n\r\n");
    if (length < 0) return response;
    const mark = `\r\n${MEMBER_HEADER}: ${memberId}`;
    return response.slice(0, length).replace(headerPattern(MEMBER_HEADER), "") + mark + response.slice(length);
  }

  /** Runs when the WebSocket library has taken the socket, and before it has read from it. */
  #onOpen(): void {
    this.#webSocket = webSocketOn(this.#socket);
    // A live object checks the lease itself, so its socket needs neither the guard nor the entry.
    if (this.scope.isLive) this.answered();
    else if (this.#webSocket && (this.holdsEntry || this.isCut)) this.#guard(this.#webSocket);
    if (this.isEnding) this.endSubscription();
  }

  /** Delivers messages only while the request holds its entry, and keeps the entry until their listeners are done. */
  #guard(webSocket: WebSocket): void {
    const heldInput = new HeldInput();
    const deliver: Method = (event, ...args) => {
      if (event !== "message" && event !== "close") return emit(event, ...args);
      if (heldInput.tryHold(this.stall, () => deliver(event, ...args))) return true;

      this.checkLease();
      if (event === "message" && !this.holdsEntry && !this.scope.isLive) return false;
      if (event === "close") this.answered();
      observeListeners(webSocket, event, (result) => this.waitFor(result));
      return this.scope.run(() => emit(event, ...args));
    };
    const emit: Method = intercept(webSocket, "emit", deliver);

    const send: Method = intercept(webSocket, "send", (...args) => {
      this.checkOutput();
      return send(...args);
    });
  }

  #close(code: number): void {
    const socket = this.#socket;
    const webSocket = webSocketOn(socket);
    this.#stage = webSocket ? "closing" : "dropped";
    if (socket.destroyed) return;

    if (webSocket) webSocket.close(code);
    else {
      this.#original.end(closeFrame(code));
      this.#dropInput();
    }

    const silence = setTimeout(() => socket.destroy(), this.silenceMs);
    socket.once("close", () => clearTimeout(silence));
  }

  #dropInput(): void {
    const emit: Method = intercept(this.#socket, "emit", (event, ...args) => event !== "data" && emit(event, ...args));
    this.#socket.resume();
  }
}

/**
 * Finds the connection of the package `ws` on its socket. Libraries that are built on `ws` have no common way to get
 * it.
 */
function webSocketOn(socket: Duplex): WebSocket | undefined {
  const symbol = Object.getOwnPropertySymbols(socket).find(({ description }) => description === "websocket");
  return symbol && Reflect.get(socket, symbol);
}

function closeFrame(code: number): Buffer {
  return Buffer.from([0x88, 2, code >> 8, code & 0xff]);
}

function headerPattern(name: string): RegExp {
  return new RegExp(`\r\n${name}:[ \t]*(.*)`, "gi");
}

function bytesOf([chunk, encoding]: unknown[]): Buffer {
  if (typeof chunk !== "string") return Buffer.from(chunk instanceof Uint8Array ? chunk : []);
  return Buffer.from(chunk, typeof encoding === "string" ? (encoding as BufferEncoding) : "utf8");
}
