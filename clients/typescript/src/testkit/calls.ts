/** Carries out the calls of the code under test: one effect each, through moves and unknown commits. */

import { setTimeout as sleep } from "node:timers/promises";
import type { HeldShard } from "../core/interface.js";
import type { Logger } from "../core/service.js";
import { within } from "../core/waiting.js";
import { canonical } from "../objects/values/outline.js";
import type { Call, Verdict } from "../objects/wire.js";
import { idOf, type TestDatabase } from "./database.js";
import { isPassing, type Job, type Runner } from "./runner.js";

/** How often a call looks for its shard, or for the end of its twin. */
export const TRY_AGAIN_MS = 5;

export interface CallsSetup {
  readonly database: TestDatabase;
  readonly runner: Runner;
  readonly heldFor: (key: string) => HeldShard | undefined;
  readonly isClosed: () => boolean;
  readonly logger: Logger;
  readonly strictIdempotency: boolean;
}

export class Calls {
  readonly #setup: CallsSetup;
  /** The idempotency keys that have a run. */
  readonly #running = new Set<string>();
  /** The methods for which a reused key has been logged. */
  readonly #warned = new Set<string>();

  constructor(setup: CallsSetup) {
    this.#setup = setup;
  }

  async call(call: Call): Promise<Verdict> {
    const { database, heldFor, isClosed } = this.#setup;
    const { kind, key, method, args, holds, trace, idempotency_key } = call;
    const id = idempotency_key && idOf(call, method, idempotency_key);
    const deadline = performance.now() + call.timeout_ms;
    let committed: string | undefined;
    const job: Job = {
      line: { kind, key, method, args, holds, trace, keep: Boolean(id) },
      isWanted: () => true,
      onCommitted(outcome) {
        committed = outcome;
        if (id) database.keep(id, outcome, args);
      },
    };
    for (; ; await sleep(TRY_AGAIN_MS)) {
      const outcome = id ? database.result(id) : committed;
      if (outcome !== undefined) return (id && this.#checkReuse(call, id)) || { outcome };
      const hasTwin = id !== undefined && this.#running.has(id);
      if (performance.now() >= deadline || isClosed()) return hasTwin ? UNKNOWN : unreachable(key);
      const held = heldFor(key);
      if (!held || hasTwin) continue;
      const verdict = await this.#attempt(job, held, id, deadline);
      if (verdict === UNKNOWN || !isPassing(verdict)) return verdict;
    }
  }

  /** Returns the refusal, if the outcome under `id` is for other arguments and must not be given. */
  #checkReuse({ kind, key, method, args }: Call, id: string): Verdict | undefined {
    const { database, logger, strictIdempotency } = this.#setup;
    if (canonical(JSON.parse(database.argumentsOf(id) ?? args)) === canonical(JSON.parse(args))) return undefined;
    const name = `${kind}.${method}`;
    const message = `${name} of ${JSON.stringify(key)}: the idempotency key was used before with other arguments`;
    if (strictIdempotency) return { code: "INVALID_ARGUMENT", message };
    if (!this.#warned.has(name)) {
      logger.warn(`leasehold: ${message}, so the call gets the first outcome. The option strictIdempotency refuses it`);
    }
    this.#warned.add(name);
    return undefined;
  }

  async #attempt(job: Job, held: HeldShard, id: string | undefined, deadline: number): Promise<Verdict> {
    const running = this.#setup.runner.start(job, held);
    if (id) {
      this.#running.add(id);
      void running.verdict.then(() => this.#running.delete(id));
    }
    const verdict = await within(deadline - performance.now(), running.verdict);
    if (verdict) return verdict;
    running.withdraw();
    const last = (await within(TRY_AGAIN_MS, running.verdict)) ?? UNKNOWN;
    return "code" in last && last.code === "WITHDRAWN" ? WAITED : last;
  }
}

const UNKNOWN: Verdict = { code: "OUTCOME_UNKNOWN", message: "the method was still running at the call's deadline" };
const WAITED: Verdict = { code: "UNREACHABLE", message: "the call was still waiting for its turn at its deadline" };

export function unreachable(key: string): { code: string; message: string } {
  return { code: "UNREACHABLE", message: `the test has not assigned the shard of ${JSON.stringify(key)}` };
}
