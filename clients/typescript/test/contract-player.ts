/** Takes the steps of a scenario of tests/contract on the testkit. Its README has the format. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { LeaseholdError, NotMine, type OutputEvent, type OutputTask } from "leasehold";
import type { TestShards } from "leasehold/testkit";
import { running } from "./chat.js";
import { type Actions, Boxes, collection, type Json } from "./contract-boxes.js";
import { Rooms } from "./contract-live.js";
import { DDL } from "./contract-tables.js";
import { collect, until } from "./support.js";

const GRACE_MS = 10_000;
/** How long a step of a scenario with a pace may wait. */
const PACED_STEP_MS = 20_000;

export type Ended = PromiseSettledResult<Json>;
type Kit = Awaited<ReturnType<typeof running>>;

function toHex(bytes: unknown): string {
  assert.ok(bytes instanceof Uint8Array);
  return Buffer.from(bytes).toString("hex");
}

async function readOutput(boxes: Boxes, step: Json): Promise<unknown[]> {
  const { output: key, task = "stream", name, started, resume, after, take } = step;
  const options = { name, id: boxes.started[started - 1], after: resume ? boxes.cursor : after };
  const events = await collect<OutputEvent>(boxes.tasks[task].output(key, options), take);
  boxes.cursor = events.at(-1)?.cursor;
  return events.map((event) => {
    if (event.type === "end") return { end: event.status, error: event.failure?.error ?? null };
    return event.type === "item" ? { item: event.value } : { restart: event.attempt };
  });
}

function stepsOf(cluster: TestShards, boxes: Boxes, step: Json): Actions {
  const { kind, methods, marks, attempts } = boxes;
  const { method = "run", idempotency_key: idempotencyKey, timeout: timeoutMs } = step;
  const fromHex = (text: string) => Uint8Array.from(Buffer.from(text, "hex"));
  return {
    call: (key) =>
      methods[method]?.with({ idempotencyKey, timeoutMs }).call(key, step.do) ?? kind.at(key).call(method, step.do),
    open: (key) => boxes.open(key, step.do, idempotencyKey),
    late_call: (number) => (attempts[number - 1] ?? assert.fail("no such attempt")).call(methods[method], step.do),
    late_emit: (number) => (attempts[number - 1] as OutputTask).emit(0),
    output: () => readOutput(boxes, step),
    async follow(key) {
      const entries = collection(kind.at(key), step.of).follow({ after: step.after });
      return (await collect<Json>(entries, step.take)).map(({ value }) => value);
    },
    async catch_up(key) {
      let count = 0;
      let script = step.do;
      for await (const { entries, caughtUp } of collection(kind.at(key), step.of).followPages()) {
        count += entries.length;
        if (caughtUp) return count;
        if (script) await kind.at(key).call("run", script);
        script = undefined;
      }
      return assert.fail("the follower has ended");
    },
    bytes: async (key) => (await methods[method].call(key, step.parts.map(fromHex))).map(toHex),
    read: (key) => kind.at(key).read(),
    blobs: async (key) => (await kind.at(key).log("blobs").page()).map(([, bytes]) => toHex(bytes)),
    page: (key) => collection(kind.at(key), step.of).page(step.range),
    keys: (options) => kind.keys(options),
    advance: (ms) => cluster.advance(ms, { waitForTasks: step.wait_for_tasks }),
    clock: () => boxes.sinceStart(kind.now()),
    shard: async (how: "revoke" | "lose" | "assign") => void (await cluster[how](0)),
    lose_commits(commits: boolean[]) {
      for (const stored of commits) cluster.failNextCommit({ stored });
    },
    kept: () => cluster.keptMessages().map(({ key, method, code, reason }) => [key, method, code, reason]),
    sql: (text) => cluster.sql(text, ...(step.with ?? [])),
    interrupt: (key) => cluster.interruptTasks(kind, key),
    set: (flag) => boxes.set(flag),
    async marks(count) {
      await until(() => marks.length >= count);
      return step.sorted ? marks.splice(0).sort() : marks.splice(0);
    },
  };
}

async function perform(steps: Actions, step: Json): Promise<unknown> {
  const [name, run] = Object.entries(steps).find(([name]) => name in step) ?? assert.fail("unknown step");
  return run(step[name]);
}

async function ending(work: Promise<unknown>): Promise<Ended> {
  const [ended] = await Promise.allSettled([work]);
  return ended;
}

/** The code that a scenario expects by `fails`. A block passes its script's own error on, which has none. */
export function codeOf(error: Json): string | undefined {
  if (error?.name === "Broken") return "METHOD_ERROR";
  if (error instanceof NotMine) return error.reason;
  return error instanceof LeaseholdError ? error.code : undefined;
}

export function* numberedSteps({ steps, times = 1 }: Json): Generator<[number, Json]> {
  for (let round = 0; round < times; round++) {
    for (const [at, step] of steps.entries()) yield [at + 1, step];
  }
}

export class Player {
  readonly background = new Map<string, Promise<Ended>>();
  readonly #kit: Kit;
  readonly #boxes: Boxes;
  readonly #rooms: Rooms | undefined;
  readonly #paceMs: number | undefined;
  readonly #timedSteps: Actions;
  readonly #began = performance.now();

  private constructor(kit: Kit, boxes: Boxes, rooms: Rooms | undefined, paceMs: number | undefined) {
    this.#kit = kit;
    this.#boxes = boxes;
    this.#rooms = rooms;
    this.#paceMs = paceMs;
    this.#timedSteps = rooms?.timedSteps(kit) ?? {};
  }

  /** Gives the player of a new testkit. */
  static async start(t: TestContext, { on_alarm, live, pace, tables }: Json, isLive: boolean): Promise<Player> {
    const boxes = new Boxes(on_alarm, tables);
    const rooms = isLive || pace !== undefined ? new Rooms(t, boxes, live) : undefined;
    const kit = await running([boxes.kind], { ddl: tables && DDL, ...(rooms && { graceMs: GRACE_MS }) });
    boxes.start = boxes.kind.now().getTime();
    return new Player(kit, boxes, rooms, pace);
  }

  /** Takes a step, and then waits until the next may begin. Throws `Hangs` if the step does not end in its time. */
  async take(step: Json): Promise<Ended> {
    const clock = this.#rooms?.clock;
    const work = step.await ? this.#fromBackground(step.await) : this.#begin(step);
    if (step.as) {
      this.background.set(step.as, work);
      await clock?.pass(0);
      await this.#keepPace();
      return { status: "fulfilled", value: null };
    }

    const movesClock = Object.keys(this.#timedSteps).some((name) => name in step);
    const patienceMs = this.#paceMs === undefined ? undefined : PACED_STEP_MS;
    const ended = await (clock && !movesClock ? clock.wait(work, patienceMs) : work);
    await this.#keepPace();
    return ended;
  }

  async finish(): Promise<void> {
    this.#rooms?.setDatabase("well");
    const leaving = this.#kit.shards.leave();
    await (this.#rooms?.clock.wait(leaving, 2 * GRACE_MS) ?? leaving);
  }

  #begin(step: Json): Promise<Ended> {
    const steps = {
      ...stepsOf(this.#kit.cluster, this.#boxes, step),
      ...this.#rooms?.steps(step),
      ...this.#timedSteps,
    };
    return ending(perform(steps, step));
  }

  #fromBackground(name: string): Promise<Ended> {
    const work = this.background.get(name) ?? assert.fail("no step has that name");
    this.background.delete(name);
    return work;
  }

  async #keepPace(): Promise<void> {
    if (this.#paceMs === undefined) return;
    const passedMs = performance.now() - this.#began;
    await this.#rooms?.clock.pass(this.#paceMs - (passedMs % this.#paceMs));
  }
}
