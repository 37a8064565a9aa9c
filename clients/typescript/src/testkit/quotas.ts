/** The quotas of the testkit's pretend cluster. The cluster has a single executor, which may use each quota in full. */

import type { Clock } from "../core/clock.js";
import type { Failure, Outgoing, Reply } from "../core/wire.js";

/** A quota for a test: a limit on concurrency, a fixed budget, or a rate. */
export type TestQuota = (
  | {
      /** How many slots may be reserved at a time. */
      concurrency: number;
    }
  | {
      /** How many units may be spent in all. The budget does not renew. */
      capacity: number;
    }
  | {
      /** How many units are added each second. */
      perSecond: number;
      /** How many units can be saved up. That many are available at the start. */
      burst: number;
    }
) & {
  /** What a reservation does when too little is left. Default: it waits in line. */
  whenExhausted?: "wait" | "reject";
};

/** How often a waiting reservation is tried again. */
const RETRY_MS = 5;

type Reserve = Extract<Outgoing, { type: "reserve" }>;
interface Account {
  quota: TestQuota;
  taken: number;
  refilledAt: number;
}

function limitOf(quota: TestQuota): number {
  if ("concurrency" in quota) return quota.concurrency;
  return "capacity" in quota ? quota.capacity : quota.burst;
}

/** @internal */
export class TestQuotas {
  readonly #clock: Clock;
  readonly #reply: (message: Reply | Failure) => void;
  readonly #accounts = new Map<string, Account>();
  readonly #granted = new Map<number, { account: Account; amount: number }>();
  readonly #waiting = new Map<number, { request: Reserve; until: number }>();
  #timer: NodeJS.Timeout | undefined;

  constructor(clock: Clock, reply: (message: Reply | Failure) => void) {
    this.#clock = clock;
    this.#reply = reply;
  }

  define(name: string, quota: TestQuota): void {
    const account = this.#accounts.get(name) ?? { quota, taken: 0, refilledAt: this.#clock() };
    this.#accounts.set(name, Object.assign(account, { quota }));
  }

  reserve(request: Reserve): void {
    this.#waiting.set(request.line, { request, until: this.#clock() + (request.wait_ms ?? Number.POSITIVE_INFINITY) });
    this.#serve();
  }

  settle(id: number, used?: number): void {
    const grant = this.#granted.get(id);
    if (grant) {
      const { account, amount } = grant;
      const spent = "concurrency" in account.quota ? 0 : (used ?? amount);
      account.taken = Math.max(0, account.taken - amount + spent);
    }
    this.#granted.delete(id);
    this.#waiting.delete(id);
    this.#serve();
  }

  /**
   * Answers the waiting reservations in their order. A reservation that must go on waiting blocks the later
   * reservations of the same quota.
   */
  #serve(): void {
    const blocked = new Set<string>();
    for (const [id, { request, until }] of this.#waiting) {
      const reply = this.#decide(request, { isBehind: blocked.has(request.quota), isLate: this.#clock() >= until });
      if (reply) {
        this.#waiting.delete(id);
        this.#reply(reply);
      } else {
        blocked.add(request.quota);
      }
    }

    clearTimeout(this.#timer);
    if (this.#waiting.size > 0) this.#timer = setTimeout(() => this.#serve(), RETRY_MS);
  }

  /** Whether the quota is a budget that could not grant `amount` even if all open reservations were returned unused. */
  #isSpent(account: Account, amount: number): boolean {
    const open = [...this.#granted.values()].filter((it) => it.account === account);
    const spent = open.reduce((taken, it) => taken - it.amount, account.taken);
    return "capacity" in account.quota && spent + amount > account.quota.capacity;
  }

  /** Grants or refuses a reservation, or returns nothing if it must wait on. */
  #decide(request: Reserve, { isBehind, isLate }: { isBehind: boolean; isLate: boolean }): Reply | Failure | undefined {
    const { line: to, quota: name, amount } = request;
    const account = this.#accounts.get(name);
    if (!account) return { type: "error", to, code: "QUOTA_UNKNOWN", message: `there is no quota ${name}` };
    const { quota } = account;
    const limit = limitOf(quota);
    if (amount > limit) return { type: "error", to, code: "QUOTA_TOO_LARGE", message: `${name} has only ${limit}` };

    const now = this.#clock();
    if ("perSecond" in quota) {
      account.taken = Math.max(0, account.taken - ((now - account.refilledAt) / 1000) * quota.perSecond);
    }
    account.refilledAt = now;

    if (!isBehind && account.taken + amount <= limit) {
      account.taken += amount;
      this.#granted.set(to, { account, amount });
      return { type: "reserved", to, slots: "concurrency" in quota };
    }

    // A task without a timeout would wait for ever for a budget that is spent.
    const isHopeless = request.task && request.wait_ms === undefined && this.#isSpent(account, amount);
    if (!isLate && !isHopeless && quota.whenExhausted !== "reject") return undefined;
    return { type: "error", to, code: "QUOTA_EXHAUSTED", message: `${name} is exhausted`, retry_after_ms: 1000 };
  }
}
