/** Plays the scenarios of tests/contract on the testkit. Its README has the format. */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import type { OutputEvent, OutputTask } from "leasehold";
import type { TestShards } from "leasehold/testkit";
import { running } from "./chat.js";
import { type Actions, Boxes, collection, type Json } from "./contract-boxes.js";
import { Rooms } from "./contract-live.js";
import { collect, until } from "./support.js";

/** This file runs from build/test. */
const FOLDER = new URL("../../../../tests/contract/", import.meta.url);
const GRACE_MS = 10_000;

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
    open: (key) => boxes.open(key, step.do),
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
    shard: (how: "revoke" | "lose" | "assign") => cluster[how](0),
    lose_commits: (commits: boolean[]) => commits.map((stored) => cluster.failNextCommit({ stored })),
    kept: () => cluster.keptMessages().map(({ key, method, code, reason }) => [key, method, code, reason]),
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

/** `given`, without the fields that `expected` does not list. */
function narrowed(given: Json, expected: Json): unknown {
  if (Array.isArray(given)) return given.map((item, at) => narrowed(item, expected?.[at]));
  if (given?.constructor !== Object || expected?.constructor !== Object) return given;
  return Object.fromEntries(Object.keys(expected).map((name) => [name, narrowed(given[name], expected[name])]));
}

async function check(step: Json, [ended]: PromiseSettledResult<Json>[] = []): Promise<void> {
  assert.ok(ended, "no step has that name");
  if (ended.status === "rejected") {
    const { reason, code = reason, message } = ended.reason;
    if (!step.fails || code !== step.fails || !message.includes(step.saying ?? "")) throw ended.reason;
    return;
  }
  assert.ok(!step.fails, "it has succeeded");
  if ("gives" in step) assert.deepEqual(narrowed(ended.value, step.gives), step.gives);
  if ("count" in step) assert.equal(ended.value.length, step.count);
}

async function play(t: TestContext, isLive: boolean, { steps, times = 1, on_alarm, live }: Json): Promise<void> {
  const boxes = new Boxes(on_alarm);
  const rooms = isLive ? new Rooms(t, boxes, live) : undefined;
  const kit = await running([boxes.kind], { exactTime: true, ...(isLive && { graceMs: GRACE_MS }) });
  const { cluster } = kit;
  const timedSteps = rooms?.timedSteps(kit) ?? {};
  const begin = (step: Json) =>
    perform({ ...stepsOf(cluster, boxes, step), ...rooms?.steps(step), ...timedSteps }, step);
  const background = new Map<string, Promise<PromiseSettledResult<unknown>[]> | undefined>();
  boxes.start = boxes.kind.now().getTime();
  for (let round = 0; round < times; round++) {
    for (const [at, step] of steps.entries()) {
      const work = step.await ? background.get(step.await) : Promise.allSettled([begin(step)]);
      const explain = (cause: unknown): never => {
        throw new Error(`step ${at + 1}: ${JSON.stringify(step)}`, { cause });
      };
      background.delete(step.await);
      if (step.as) {
        background.set(step.as, work);
        await rooms?.clock.pass(0);
        continue;
      }

      const checked = Promise.resolve(work).then((ended) => check(step, ended));
      const movesClock = Object.keys(timedSteps).some((name) => name in step);
      await (rooms && !movesClock ? rooms.clock.wait(checked) : checked).catch(explain);
    }
  }
  assert.equal(background.size, 0);
  rooms?.setDatabase("well");
  const leaving = cluster.shards.leave();
  await (rooms?.clock.wait(leaving, 2 * GRACE_MS) ?? leaving);
}

const files = readdirSync(FOLDER).filter((file) => file.endsWith(".json"));
assert.ok(files.length > 0);
for (const file of files) {
  for (const [name, scenario] of Object.entries(JSON.parse(readFileSync(new URL(file, FOLDER), "utf8")))) {
    test(`${file.replace(".json", "")}: ${name}`, (t) => play(t, file.startsWith("live-"), scenario));
  }
}
