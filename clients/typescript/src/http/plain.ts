/** A request that is answered through a `ServerResponse`. */

import type { IncomingMessage, ServerResponse } from "node:http";
import { type Problem, rawResponse } from "../responses/problem.js";
import { Exchange, type Receiver } from "./exchange.js";
import { guardFastify, hasEnded } from "./frameworks.js";
import { MEMBER_HEADER } from "./gateway-headers.js";
import { HeldInput } from "./held.js";
import { callBack, intercept, type Method } from "./intercept.js";

/** An upload has stalled after so many checks in a row without progress. A blocked event loop costs only one. */
const STALL_CHECKS = 4;
/** These throw once the head is sent, which the application has no reason to expect. */
const HEADER_SETTERS = ["setHeader", "setHeaders", "appendHeader", "removeHeader"];
/** The application's headers that a browser needs to read an answer of the middleware. */
const CORS_HEADER = /^(access-control-|vary$)/;

export class PlainExchange<S, L> extends Exchange<S, L> {
  readonly #response: ServerResponse;
  readonly #original: Record<"writeHead" | "write" | "end" | "destroy" | "emit", Method>;
  /** An event stream is `ending` from the middleware's call of `end` until that has passed any compression. */
  #output: "unchecked" | "passing" | "ending" | "dropped" = "unchecked";
  #isEventStream = false;
  readonly #heldInput = new HeldInput();

  constructor(request: IncomingMessage, response: ServerResponse, receiver: Receiver) {
    super(request, receiver);
    this.#response = response;
    this.#original = {
      writeHead: intercept(response, "writeHead", (...args) => this.#writeHead(args)),
      write: intercept(response, "write", (...args) => this.#write(args)),
      end: intercept(response, "end", (...args) => this.#end(args)),
      destroy: intercept(response, "destroy", (error) => {
        this.answered();
        return this.#original.destroy(error);
      }),
      emit: intercept(request, "emit", (...args) => this.scope.run(() => this.#emit(args))),
    };
    response.on("close", () => this.#onClose());
  }

  override begin(callListeners: () => void): void {
    if (this.holdsEntry) guardFastify(this.#response);
    super.begin(callListeners);
  }

  answer(problem: Problem): void {
    const response = this.#response;
    if (this.#output === "dropped" || this.#output === "ending" || hasEnded(response)) return;
    if (response.headersSent) this.#break();
    else this.#send(problem);
    this.#output = "dropped";
    if (this.scope.hasBegun) for (const name of HEADER_SETTERS) Object.assign(response, { [name]: () => response });
    this.answered();
  }

  override onServerClosing(): void {
    const { socket } = this.request;
    // An idle connection would keep the server open.
    if (this.#response.headersSent) this.#response.once("finish", () => socket.destroySoon());
    else this.#response.shouldKeepAlive = false;
    super.onServerClosing();
  }

  override onHandOver(leftMs: number): void {
    super.onHandOver(leftMs);
    if (!this.request.complete) this.#watchUpload();
  }

  protected endSubscription(): void {
    const response = this.#response;
    if (this.#isEventStream && this.#output === "passing" && !hasEnded(response)) {
      this.#output = "ending";
      response.end();
      setImmediate(() => this.release());
    } else if (this.isLongPoll && !response.headersSent) this.cut("it is a long poll, and must go to another process");
  }

  protected lastWords(unknown: Problem): string | undefined {
    const response = this.#response;
    if (response.headersSent || !response.socket) return undefined;
    const headers = { ...unknown.headers };
    for (const name of response.getHeaderNames()) {
      if (CORS_HEADER.test(name)) headers[name] = String(response.getHeader(name));
    }
    if (this.receiver.memberId !== undefined) headers[MEMBER_HEADER] = this.receiver.memberId;
    return rawResponse({ ...unknown, headers });
  }

  #writeHead([status, ...rest]: unknown[]): ServerResponse {
    const response = this.#response;
    const reason = typeof rest[0] === "string" ? rest[0] : undefined;
    setHeaders(response, reason === undefined ? (rest[1] ?? rest[0]) : rest[1]);
    // If `write` or `end` has called this, it has checked already and cannot be stopped.
    if (this.#output === "unchecked") this.#check(Number(status));
    if (this.#output === "dropped") return response;
    this.#mark();
    this.#original.writeHead(status, reason);
    const type = String(response.getHeader("content-type"));
    this.#isEventStream = this.request.method === "GET" && /^text\/event-stream/i.test(type);
    if (this.isEnding) process.nextTick(() => this.endSubscription());
    return response;
  }

  #write(args: unknown[]): unknown {
    this.#check(this.#response.statusCode);
    if (this.#output !== "dropped") return this.#original.write(...args);
    callBack(args, aborted());
    return false;
  }

  #end(args: unknown[]): ServerResponse {
    this.#check(this.#response.statusCode);
    if (this.#output === "dropped") callBack(args);
    else this.#original.end(...args);
    if (this.#output === "ending") this.#output = "dropped";
    this.answered();
    return this.#response;
  }

  /** Runs before anything of the application is sent, and may answer in its place. */
  #check(status: number): void {
    this.checkOutput();
    if (this.#output !== "unchecked") return;
    const substitute = this.substitute(status, (name) => this.#response.getHeader(name));
    if (substitute) this.answer(substitute);
    else this.#output = "passing";
  }

  #mark(): void {
    const { memberId } = this.receiver;
    if (memberId === undefined) this.#response.removeHeader(MEMBER_HEADER);
    else this.#response.setHeader(MEMBER_HEADER, memberId);
  }

  #send({ status, headers, body }: Problem): void {
    const response = this.#response;
    for (const name of response.getHeaderNames()) if (!CORS_HEADER.test(name)) response.removeHeader(name);
    setHeaders(response, headers);
    if (body) response.setHeader("content-length", Buffer.byteLength(body));
    // The handler runs on. If it fails, Express destroys the socket, which must not carry another request by then.
    if (this.isCut) {
      response.setHeader("connection", "close");
      response.once("close", () => this.request.destroy(aborted()));
    }
    this.#mark();
    response.statusMessage = "";
    this.#original.writeHead(status);
    this.#original.end(body);
  }

  #break(): void {
    const { httpVersion, socket } = this.request;
    // In HTTP/1.0 an orderly close is a clean end. Only plain TCP can be reset.
    if (httpVersion === "1.0" && socket.remotePort && !("encrypted" in socket)) socket.resetAndDestroy();
    this.#original.destroy();
  }

  /** A body parser starts the endpoint at the body's end, so a request that was cut must not come to one. */
  #emit(args: unknown[]): unknown {
    const [event] = args;
    const isInput = event === "data" || event === "end";
    const again = (): unknown => this.#emit(args);
    if ((isInput || this.#heldInput.isWaiting) && this.#heldInput.holds(this.stall, again)) return true;
    if (!isInput) return this.#original.emit(...args);
    this.checkLease();
    if (!this.isCut) return this.#original.emit(...args);
    return event === "end" && this.request.listenerCount("error") > 0 && this.#original.emit("error", aborted());
  }

  #watchUpload(): void {
    const { request } = this;
    let [bytes, stalls] = [request.socket.bytesRead, 0];
    const timer = this.after(this.silenceMs / STALL_CHECKS, () => {
      if (request.complete || hasEnded(this.#response)) return;
      const isAwaited = request.readableLength === 0 && (request.readableFlowing || request.listenerCount("readable"));
      stalls = isAwaited && request.socket.bytesRead === bytes ? stalls + 1 : 0;
      bytes = request.socket.bytesRead;
      if (stalls < STALL_CHECKS) timer?.refresh();
      else this.cut("its body stalled while its shard was moving");
    });
  }

  /** A handler runs on when its caller has gone, and may never call `end`. It keeps the entry for the grace at most. */
  #onClose(): void {
    const { headersSent } = this.#response;
    if (hasEnded(this.#response)) return;
    const isDownload = this.request.method === "GET" && headersSent;
    if (this.isLongPoll || this.#isEventStream) setImmediate(() => this.release());
    else if (isDownload || !this.request.complete) this.answered();
    this.after(this.receiver.graceMs, () => this.release());
  }
}

/** What Node.js reports for a caller that has gone. */
function aborted(): Error {
  return Object.assign(new Error("aborted"), { code: "ECONNRESET" });
}

/** Sets headers in any form that `writeHead` takes: an object, pairs, or a flat list in which a name may repeat. */
function setHeaders(response: ServerResponse, headers: unknown): void {
  if (!headers) return;
  const seen = new Set<string>();
  const set = (name: string, value: string): void => {
    const lowerCase = String(name).toLowerCase();
    if (seen.has(lowerCase)) response.appendHeader(name, value);
    else response.setHeader(name, value);
    seen.add(lowerCase);
  };
  if (!Array.isArray(headers)) for (const name of Object.keys(headers)) set(name, Reflect.get(headers, name));
  else if (Array.isArray(headers[0])) for (const [name, value] of headers) set(name, value);
  else for (let at = 0; at < headers.length; at += 2) set(headers[at], headers[at + 1]);
}
