/**
 * Stops a service in an order that costs callers nothing.
 *
 * First the shards are handed over while the server still serves. Then the server stays open for a moment, to redirect
 * callers whose routing table is stale. Only then is it closed.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { Deferred, within } from "./core/waiting.js";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** How long callers with a stale routing table are still redirected. */
const REDIRECT_MS = 1000;
/** How long the last responses may take. */
const CLOSE_WITHIN_MS = 2000;

/** A server of `node:http`, `node:https` or `node:net`. */
export interface Closable {
  /** Stops listening, and calls `closed` when the last connection has ended. */
  close(closed: () => void): unknown;
  /** Cuts the connections that are still open. */
  closeAllConnections?(): void;
}

/** @internal */
export interface Stoppable {
  leave(): Promise<void>;
  ended(): Promise<void>;
}

/** @internal `lastRequestsMs` says how long the last requests are worth waiting for. */
export async function runUntilSignal(
  shards: Stoppable,
  lastRequestsMs: () => number,
  server?: Closable,
): Promise<void> {
  const signalled = new Deferred();
  const stop = (): void => signalled.resolve();
  for (const signal of SIGNALS) process.on(signal, stop);

  try {
    await Promise.race([signalled.promise, shards.ended()]);
    await shards.leave();
    if (server) await sleep(REDIRECT_MS);
  } finally {
    const limitMs = Math.max(CLOSE_WITHIN_MS, lastRequestsMs());
    if (server) await within(limitMs, new Promise<void>((resolve) => server.close(() => resolve())));
    server?.closeAllConnections?.();
    for (const signal of SIGNALS) process.off(signal, stop);
  }
}
