/** Why a call is not served here, and the HTTP response that says so. */

import type { ServerResponse } from "node:http";
import type { Duplex } from "node:stream";
import { shareWithCopies } from "../core/errors.js";
import { NO_SHARD, type Owner, type Refusal } from "../core/refusal.js";
import { problem, refuseUpgrade, respond } from "./problem.js";

const RETRY_AFTER_MS = 50;

/** A shard is not served here now. Its response promises that nothing of the request ran, so gateways repeat it. */
export class NotMine extends Error {
  /** The name of the class. */
  override name = "NotMine";
  /**
   * The shard that is not served. It is -1 if the refusal is about no particular shard, as when `newKey` finds none.
   */
  readonly shard: number;
  /**
   * `WRONG_OWNER` (421), `HANDOFF_IN_PROGRESS`, `SHARD_UNASSIGNED`, `SHARDING_NOT_READY` (503) or `INVALID_FIELD`
   * (400).
   */
  readonly reason: string;
  /** The executor to redirect to. Without one, wait and retry. */
  readonly owner: Owner | undefined;
  readonly #details: Record<string, string>;

  /**
   * @param details More fields for `body`.
   * @param owner The executor to redirect to.
   */
  constructor(shard: number, reason: string, message: string, details: Record<string, string> = {}, owner?: Owner) {
    super(message);
    this.shard = shard;
    this.reason = reason;
    this.owner = owner;
    this.#details = details;
  }

  /** Whether nobody serves the shard until an operator unparks it, so that waiting does not help. */
  get parked(): boolean {
    return "parked" in this.#details;
  }

  /** The HTTP status. */
  get status(): number {
    if (this.reason === "WRONG_OWNER") return 421;
    return this.reason === "INVALID_FIELD" ? 400 : 503;
  }

  /** The headers of the HTTP response. */
  get headers(): Record<string, string> {
    const { owner } = this;
    return {
      "content-type": "application/problem+json",
      "leasehold-shard": this.shard === NO_SHARD && this.status === 503 ? "none" : String(this.shard),
      ...(owner && { "leasehold-owner": `${owner.name} ${owner.address}`, "leasehold-epoch": String(owner.epoch) }),
      ...(this.status === 503 && { "retry-after": "1" }),
    };
  }

  /** The problem, as JSON. */
  get body(): string {
    const fields = { ...this.#details, retry_after_ms: this.status === 503 ? RETRY_AFTER_MS : undefined };
    return problem(this.status, this.reason, this.message, fields).body;
  }

  /** Answers a request of `node:http` or Express. */
  respond(response: ServerResponse): void {
    respond(this, response);
  }

  /** Answers on the socket of an `upgrade` event, and closes it. */
  refuseUpgrade(socket: Duplex): void {
    refuseUpgrade(this, socket);
  }

  /** For servers that take a `fetch` handler. */
  toResponse(): Response {
    return new Response(this.body, { status: this.status, headers: this.headers });
  }

  /** @internal Hono's error handler sends this. */
  getResponse(): Response {
    return this.toResponse();
  }
}

shareWithCopies({ NotMine });

/** @internal */
export function notMine({ shard, reason, message, details, owner }: Refusal): NotMine {
  return new NotMine(shard, reason, message, details, owner);
}
