/** Lets a service refuse an upload before its body is sent. */

import type { IncomingMessage, ServerResponse } from "node:http";

/** A server of `node:http` or `node:https`. */
export interface HttpServer {
  /** Listens for requests with `Expect: 100-continue`. */
  on(event: "checkContinue", listener: (request: IncomingMessage, response: ServerResponse) => void): unknown;
  /** Passes such a request to the server's ordinary listeners. */
  emit(event: "request", request: IncomingMessage, response: ServerResponse): unknown;
}

/**
 * Makes `server` answer `Expect: 100-continue` only when your handler begins to read the body, and returns it.
 *
 * By default Node.js asks for the body at once. After a gateway has sent a long body, it cannot repeat the request at
 * the shard's owner. Enter the shard before you read the body, and begin to read it before you call `writeHead`.
 * `ShardMiddleware` includes this.
 */
export function continueOnRead<S extends HttpServer>(server: S): S {
  server.on("checkContinue", (request, response) => {
    deferContinue(request, response);
    server.emit("request", request, response);
  });
  return server;
}

/** @internal Sends `100 Continue` when the application begins to read the body. */
export function deferContinue(request: IncomingMessage, response: ServerResponse): void {
  // Every way to consume a stream calls `_read`.
  const read = request._read;
  request._read = (size) => {
    request._read = read;
    if (!response.headersSent) response.writeContinue();
    request._read(size);
  };
}
