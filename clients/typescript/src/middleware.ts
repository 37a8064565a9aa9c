/** The public `ShardMiddleware`. It connects the middleware in `http/` to an executor's `Shards`. */

import type { IncomingMessage, Server } from "node:http";
import type { Lease } from "./handler.js";
import { Middleware, type MiddlewareOptions } from "./http/middleware.js";
import { isUnderUp } from "./inherited.js";
import { type Entry, Shards } from "./shards.js";

/** The entry that the middleware holds for a request. */
export interface RequestEntry<State> extends Entry<State> {
  /** What the option `key` found in the request. */
  readonly key: string;
}

/**
 * Enters the shard of each request, refuses requests for other executors, and ends connections when their shard moves.
 * It also receives other processes' calls to objects. A `NotMine` reaches the caller only if the request has not
 * entered any shard, because it promises that nothing ran. Otherwise the caller gets a 500.
 *
 * Once it has ended a request, Express and Fastify begin no further handler for it. When the server closes, it ends
 * WebSockets, event streams and long polls.
 */
export class ShardMiddleware<State> {
  readonly #middleware: Middleware<State, Lease>;

  /** If the server listens while the executor joins, pass the promise of `join`, and await it as well. */
  constructor(shards: Shards<State> | Promise<Shards<State>>, options: MiddlewareOptions = {}) {
    this.#middleware = new Middleware(options, isUnderUp());
    const serve = (joined: Shards<State>): void => this.#middleware.onJoined(Shards.addMiddleware(joined));

    if (shards instanceof Shards) {
      serve(shards);
    } else if (shards instanceof Promise) {
      // If joining fails, the caller of `join` gets the error, and requests stay refused.
      shards.then(serve, () => {});
    } else {
      throw new TypeError("shards: expected the result of join");
    }
  }

  /**
   * Puts the middleware before all `request` and `upgrade` listeners of `server`, including those that are added later.
   * Returns `server`.
   */
  attach<S extends Server>(server: S): S {
    this.#middleware.attach(server);
    return server;
  }

  /**
   * The entry of a request of `node:http`, Express or Fastify. Take it at the start of your handler.
   * @throws LeaseOver if the shard has gone since the request arrived.
   * @throws Error with the `status` 400 if the request has no key.
   */
  entry(request: IncomingMessage | { raw: IncomingMessage }): RequestEntry<State> {
    return this.#middleware.entry(request);
  }
}
