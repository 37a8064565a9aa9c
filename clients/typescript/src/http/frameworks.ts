/**
 * Keeps a route of Express or Fastify from beginning after the middleware has ended its request.
 *
 * The shard may go while a slow middleware runs, and the route behind it must then not run. Neither framework has a
 * hook that can be added from outside. So this module wraps the method by which Express calls each handler. It also
 * overrides the property that Fastify reads before each handler.
 */

import { type IncomingMessage, ServerResponse } from "node:http";
import type { Scope } from "../core/scope.js";
import { Attachment } from "./attachment.js";
import type { Method } from "./intercept.js";

/** A request behind the middleware. */
export interface Guarded {
  readonly scope: Scope;
  /** Reads the clock, and says whether more of the application's handlers may begin. */
  mayGoOn(): boolean;
  /** Runs `step` now, or after the holder's answer if the process has just stalled. */
  whenDecided(step: () => void): void;
}

interface ExpressApp {
  /** Express 4 */
  _router?: { stack?: object[] };
  /** Express 5 */
  router?: { stack?: object[] };
}

const guards = new Attachment<Guarded>();
/** What Express 5 and 4 call for each middleware and each handler of a route. */
const LAYER_METHODS = ["handleRequest", "handle_request"];
const seenApps = new WeakSet<object>();
const guardedLayers = new WeakSet<object>();

export function guard(request: IncomingMessage, guarded: Guarded): void {
  guards.set(request, guarded);
}

/** Guards the copy of Express that has taken `request`, if one has. Requests without the middleware pass unchanged. */
export function guardExpress(request: IncomingMessage): void {
  const { app } = request as { app?: ExpressApp };
  if (typeof app !== "function" || seenApps.has(app)) return;
  seenApps.add(app);

  // In Express 4, reading `router` throws.
  const { stack } = ("lazyrouter" in app ? (app as ExpressApp)._router : (app as ExpressApp).router) ?? {};

  // All layers of one copy of Express share a prototype, so it is wrapped once.
  const layers: Record<string, Method> | undefined = stack?.[0] && Object.getPrototypeOf(stack[0]);
  if (!layers || guardedLayers.has(layers)) return;
  guardedLayers.add(layers);

  for (const name of LAYER_METHODS) {
    const handle = layers[name];
    if (handle) layers[name] = guardedStep(handle);
  }
}

function guardedStep(handle: Method): Method {
  return function (this: unknown, ...args) {
    const guarded = guards.get(args[0]);
    if (!guarded) return handle.apply(this, args);

    // Restore the request's scope, because the callback of a shared connection may have called `next` in another
    // request's scope.
    let result: unknown;
    guarded.whenDecided(() => {
      if (guarded.mayGoOn()) result = guarded.scope.resume(() => handle.apply(this, args));
    });
    return result;
  };
}

/** The true value of `writableEnded`, without the check that `guardFastify` adds. */
export function hasEnded(response: ServerResponse): boolean {
  return Reflect.get(ServerResponse.prototype, "writableEnded", response);
}

const CHECKED_END: PropertyDescriptor = {
  configurable: true,
  get(this: ServerResponse): boolean {
    return hasEnded(this) || guards.get(this.req)?.mayGoOn() === false;
  },
};

/** Fastify reads `writableEnded` before each hook and handler, and stops if it is true. */
export function guardFastify(response: ServerResponse): void {
  Object.defineProperty(response, "writableEnded", CHECKED_END);
}
