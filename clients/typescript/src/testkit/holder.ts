/** Tells the real holder what the test does: it reports the stages of assignments, and takes the steps of the clock. */

import { setImmediate as nextIteration } from "node:timers/promises";
import { LeaseholdError, type LeaseOver } from "../core/errors.js";
import type { HeldShard } from "../core/interface.js";
import { MAX_DELAY_MS } from "../core/waiting.js";
import { refuseFakes } from "./fakes.js";
import { type LinkSetup, TestLink } from "./link.js";
import type { KeptMessage, Stage } from "./protocol.js";

/** A step lets the lines under way arrive first, but for no more rounds than this: the test may never stop calling. */
const MAX_SETTLING_ROUNDS = 32;
const LAST_DELIVERIES_MS = 1000;

interface HolderSetup extends Omit<LinkSetup, "onOpened"> {
  /** The executor's assignments that are not yet released, by shard. */
  readonly unreleased: ReadonlyMap<number, HeldShard>;
  isFrozen(): boolean;
}

interface Patience {
  readonly waitForTasks: boolean;
  readonly timeoutMs: number;
}

export class TestHolder {
  readonly link: TestLink;
  readonly #setup: HolderSetup;
  /** The assignments that the holder has not finished, by shard, each with the stage that it was told last. */
  readonly #assignments = new Map<number, { readonly held: HeldShard; stage?: Stage }>();
  #keptAtClose: KeptMessage[] | undefined;

  constructor(setup: HolderSetup) {
    const onReleased = (shard: number): void => {
      this.#assignments.delete(shard);
      setup.onReleased(shard);
    };
    this.#setup = setup;
    this.link = new TestLink({ ...setup, onReleased, onOpened: () => this.report() });
    setup.objects.connect((line) => this.link.write(line), { isTestkit: true });
    setup.objects.localCalls.areTaken = () => {
      // Such a call needs the timers before it writes any line.
      refuseFakes();
      return true;
    };
  }

  /** Includes a new assignment in the reports. */
  follow(held: HeldShard): void {
    if (this.#assignments.get(held.shard)?.held !== held) this.#assignments.set(held.shard, { held });
    this.report();
  }

  holds(shard: number): boolean {
    return this.link.isOpen && this.#assignments.has(shard);
  }

  /** Reports each assignment that has come further. */
  report(): void {
    if (!this.link.isOpen) return;

    const { unreleased, isFrozen } = this.#setup;
    for (const [shard, assignment] of this.#assignments) {
      const { held } = assignment;
      const stage = isFrozen() ? "lost" : stageOf(held, unreleased.get(shard) !== held);
      if (stage === assignment.stage || assignment.stage === "lost") continue;
      assignment.stage = stage;
      this.link.guard(() => this.link.exchange({ type: "shard", shard, epoch: held.epoch, stage }));
    }
  }

  /** Runs the due work, and moves the clock by `ms`. Without `ms`, it does not wait for alarms. */
  async advance(ms: number | undefined, patience: Patience): Promise<void> {
    const awaited = await this.#runDue(ms, patience);
    if (awaited === undefined) return;

    const advice = patience.waitForTasks ? "; if the test keeps a task waiting, pass { waitForTasks: false }" : "";
    throw new Error(`gave up waiting for ${awaited}${advice}`);
  }

  /** Gives the due messages a moment before the executor leaves, so that the test notices one that fails. */
  async deliverLast(): Promise<void> {
    if (this.link.isOpen) await this.#runDue(undefined, { waitForTasks: false, timeoutMs: LAST_DELIVERIES_MS });
  }

  /** Returns the name of the work that is unfinished at the timeout, if any. */
  async #runDue(ms: number | undefined, { waitForTasks, timeoutMs }: Patience): Promise<string | undefined> {
    refuseFakes();
    const { link } = this;
    const { cache, scheduler, stopwatches } = this.#setup.objects;
    const untilMs = ms === undefined ? undefined : link.nowMs + ms;
    const deadline = performance.now() + timeoutMs;
    let awaited = "the clock";

    do {
      await this.#settle();
      if (!waitForTasks && scheduler.hasWaitingJobs) {
        // The functions of new attempts must begin before the clock moves on.
        await link.rounds.next(1);
        continue;
      }

      // The request has no lines and lets no time pass, so it begins no attempt before it moves the clock.
      const paused = stopwatches.waitingForQuotas();
      const step = link.request({ command: { type: "step", until_ms: untilMs, wait_for_tasks: waitForTasks, paused } });
      if (step.failure) throw new LeaseholdError("FAILED", step.failure);
      if (!step.busy && step.moved_ms === undefined) {
        cache.trim();
        return undefined;
      }

      awaited = step.busy ?? "the clock";
      if (step.busy) await link.rounds.next(Math.min(deadline - performance.now(), MAX_DELAY_MS));
    } while (performance.now() < deadline);
    return awaited;
  }

  /** Returns the number of the object's attempts, once their signals have aborted. */
  async interrupt(kind: string, key: string): Promise<number> {
    const { interrupted = 0 } = this.link.exchange({ type: "interrupt", kind, key });
    await this.#settle();
    return interrupted;
  }

  keptMessages(): KeptMessage[] {
    return this.#keptAtClose ?? this.link.exchange({ type: "kept" }).kept ?? [];
  }

  /** Stops everything, and returns the failure that no step has thrown, if there is one. */
  close(): LeaseholdError | undefined {
    const { link } = this;
    let failure: string | undefined;
    if (!link.failure) this.#keptAtClose = [];
    link.guard(() => {
      failure = link.exchange({ type: "failure" }).failure;
      this.#keptAtClose = link.exchange({ type: "kept" }).kept;
    });

    const error = failure ? new LeaseholdError("FAILED", failure) : link.failure;
    link.close(new LeaseholdError("FAILED", "the executor has left the testkit's cluster"));
    return error;
  }

  async #settle(): Promise<void> {
    for (let round = 0; round < MAX_SETTLING_ROUNDS; round++) {
      await nextIteration();
      if (this.link.isQuiet) return;
    }
    this.link.round();
  }
}

function stageOf(held: HeldShard, isReleased: boolean): Stage {
  if (held.over.aborted && (held.over.reason as LeaseOver).why !== "HANDED_OVER") return "lost";
  if (isReleased) return "released";
  if (held.ending.aborted) return "leaving";
  return held.admits ? "serving" : "loading";
}
