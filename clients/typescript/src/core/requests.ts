/** Numbers the lines to the holder, and matches replies with requests. */

import { LeaseholdError } from "./errors.js";
import { Deferred, within } from "./waiting.js";
import type { Claim, Failure, Location, Outgoing, Reply, Request } from "./wire.js";

/** How long the holder may take for a request that it answers from its memory. */
export const ASK_WITHIN_MS = 1000;

/** Sends a line. It returns `false` and drops the line if too much earlier output is still unsent. */
export type Write = (line: Outgoing) => boolean;
type Response = Reply | Failure;

export function notReady(message: string): Failure {
  return { type: "error", code: "SHARDING_NOT_READY", message, retry_after_ms: 50 };
}

export class Requests {
  readonly #pending = new Map<number, Deferred<Response>>();
  readonly #locating = new Map<number, Promise<Location>>();
  #write: Write | undefined;
  #line = 0;

  get connected(): boolean {
    return this.#write !== undefined;
  }

  connect(write: Write): void {
    this.#write = write;
  }

  disconnect(): void {
    this.#write = undefined;
    for (const to of this.#pending.keys()) this.receive({ ...notReady("the connection to the holder broke"), to });
  }

  /** Sends `message`, and returns the number of its line, or nothing if it could not be sent. */
  send(message: Claim | Request): number | undefined {
    const line = ++this.#line;
    return this.#write?.({ ...message, line }) ? line : undefined;
  }

  receive(response: Response): void {
    if (response.to !== undefined) this.#pending.get(response.to)?.resolve(response);
  }

  /** The response to `line`. A holder that cannot be reached, or is silent for `ms`, gives a `Failure`. */
  async response(line: number | undefined, ms?: number): Promise<Response> {
    if (line === undefined) return notReady("the holder cannot be reached");
    const pending = new Deferred<Response>();
    this.#pending.set(line, pending);
    const response = await (ms === undefined ? pending.promise : within(ms, pending.promise));
    this.#pending.delete(line);
    return response ?? notReady("the holder does not answer");
  }

  /** Asks where `shard` is. Callers that ask for the same shard at the same time share one request. */
  locate(shard: number): Promise<Location> {
    let location = this.#locating.get(shard);
    if (!location) {
      location = this.#ask({ type: "locate", shard }, "location").finally(() => this.#locating.delete(shard));
      this.#locating.set(shard, location);
    }
    return location;
  }

  async metrics(): Promise<string> {
    return (await this.#ask({ type: "metrics" }, "metrics")).text;
  }

  async #ask<T extends Reply["type"]>(request: Request, type: T): Promise<Extract<Reply, { type: T }>> {
    const response = await this.response(this.send(request), ASK_WITHIN_MS);
    if (response.type === "error") throw new LeaseholdError(response.code, response.message, response.retry_after_ms);
    if (response.type !== type) throw new LeaseholdError("BAD_LINE", `the holder sent ${response.type} for ${type}`);
    return response as Extract<Reply, { type: T }>;
  }
}
