/**
 * The exchange of an ordinary HTTP request, which is answered through a `ServerResponse`.
 *
 * It intercepts the response's output and the request's input. So it can check the lease before each read or write. It
 * can also replace an answer whose head is still unsent. If the head has been sent, it breaks the connection instead.
 */

import type { IncomingMessage, ServerResponse } from "node:http";
import { type Problem, rawResponse } from "../responses/problem.js";
import { Exchange, type Receiver } from "./exchange.js";
import { guardFastify, hasEnded } from "./frameworks.js";
import { MEMBER_HEADER } from "./gateway-headers.js";
import { HeldInput } from "./held.js";
import { callBack, intercept, type Method } from "./intercept.js";

/**
 * An upload counts as stalled after this many checks in a row without progress. Checks are counted instead of time, so
 * that a blocked event loop counts as only one check.
 */
const STALL_CHECKS = 4;
/**
 * These methods throw once the head is sent. The application may still call them after the middleware has answered, so
 * they are then replaced with functions that do nothing.
 */
const HEADER_SETTERS = ["setHeader", "setHeaders", "appendHeader", "removeHeader"];
/** The application's headers that a browser needs to read an answer of the middleware. */
const CORS_HEADER = /^(access-control-|vary$)/;

export class PlainExchange<S, L> extends Exchange<S, L> {
  readonly #response: ServerResponse;
  readonly #original: Record<"writeHead" | "write" | "end" | "destroy" | "emit", Method>;
  /**
   * What becomes of the application's output. It is `unchecked` until its status has been checked, and then `passing`.
   * It is `dropped` once the middleware has answered. An event stream that the middleware ends is `ending` until that
   * `end` has passed through any compression middleware.
   */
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
    } else if (this.isLongPoll && !response.headersSent) {
      this.cut("it is a long poll, and must go to another process");
    }
  }

  protected outputOnLoss(unknown: Problem): string | undefined {
    const response = this.#response;
    if (response.headersSent || !response.socket) return undefined;
    const headers = { ...unknown.headers };
    for (const name of response.getHeaderNames()) {
      if (CORS_HEADER.test(name)) headers[name] = String(response.getHeader(name));
    }
    headers[MEMBER_HEADER] = this.receiver.memberId;
    return rawResponse({ ...unknown, headers });
  }

  #writeHead([status, ...rest]: unknown[]): ServerResponse {
    const response = this.#response;
    const reason = typeof rest[0] === "string" ? rest[0] : undefined;
    setHeaders(response, reason === undefined ? (rest[1] ?? rest[0]) : rest[1]);

    // `write` and `end` call this too. They have checked the output already, and cannot be stopped from here.
    if (this.#output === "unchecked") this.#check(Number(status));
    if (this.#output === "dropped") return response;

    this.#setMemberHeader();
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

  /** Runs before any output of the application is sent, and may answer in its place. */
  #check(status: number): void {
    this.checkOutput();
    if (this.#output !== "unchecked") return;
    const substitute = this.substitute(status, (name) => this.#response.getHeader(name));
    if (substitute) this.answer(substitute);
    else this.#output = "passing";
  }

  #setMemberHeader(): void {
    this.#response.setHeader(MEMBER_HEADER, this.receiver.memberId);
  }

  #send({ status, headers, body }: Problem): void {
    const response = this.#response;
    for (const name of response.getHeaderNames()) if (!CORS_HEADER.test(name)) response.removeHeader(name);
    setHeaders(response, headers);
    if (body) response.setHeader("content-length", Buffer.byteLength(body));

    // Close the connection. The handler of a cut request keeps running, and if it fails, Express destroys the socket.
    // That would break any other request that had reused the socket.
    if (this.isCut) {
      response.setHeader("connection", "close");
      response.once("close", () => this.request.destroy(aborted()));
    }

    this.#setMemberHeader();
    response.statusMessage = "";
    this.#original.writeHead(status);
    this.#original.end(body);
  }

  /** Breaks an answer that has begun, so that the caller cannot take it for complete. */
  #break(): void {
    const { httpVersion, socket } = this.request;
    // In HTTP/1.0 an orderly close looks like the end of the body, so reset the connection. Only plain TCP can be
    // reset.
    if (httpVersion === "1.0" && socket.remotePort && !("encrypted" in socket)) socket.resetAndDestroy();
    this.#original.destroy();
  }

  /**
   * Delivers an event of the request. A body parser starts the route at the body's `end`, so a request that was cut
   * gets an error in place of that event.
   */
  #emit(args: unknown[]): unknown {
    const [event] = args;
    const isInput = event === "data" || event === "end";
    const again = (): unknown => this.#emit(args);
    const keepsOrder = isInput || this.#heldInput.isWaiting;
    if (keepsOrder && this.#heldInput.tryHold(this.stall, again)) return true;
    if (!isInput) return this.#original.emit(...args);

    this.checkLease();
    if (!this.isCut) return this.#original.emit(...args);
    if (event === "end" && this.request.listenerCount("error") > 0) return this.#original.emit("error", aborted());
    return false;
  }

  /** During a hand-over, cuts the request if the application waits for its body and no bytes arrive. */
  #watchUpload(): void {
    const { request } = this;
    let bytes = request.socket.bytesRead;
    let stalls = 0;
    const timer = this.after(this.silenceMs / STALL_CHECKS, () => {
      if (request.complete || hasEnded(this.#response)) return;
      const isAwaited = request.readableLength === 0 && (request.readableFlowing || request.listenerCount("readable"));
      stalls = isAwaited && request.socket.bytesRead === bytes ? stalls + 1 : 0;
      bytes = request.socket.bytesRead;
      if (stalls < STALL_CHECKS) timer?.refresh();
      else this.cut("its body stalled while its shard was moving");
    });
  }

  /**
   * Handles a caller that has gone. Its handler runs on and may never call `end`, so the entry lasts for the grace at
   * most.
   */
  #onClose(): void {
    const { headersSent } = this.#response;
    if (hasEnded(this.#response)) return;
    const isDownload = this.request.method === "GET" && headersSent;
    if (this.isLongPoll || this.#isEventStream) setImmediate(() => this.release());
    else if (isDownload || !this.request.complete) this.answered();
    this.after(this.receiver.graceMs, () => this.release());
  }
}

/** Makes the error that Node.js reports for a caller that has gone. */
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
