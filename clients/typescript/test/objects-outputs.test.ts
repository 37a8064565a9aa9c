/** What is TypeScript's own about outputs, on the testkit. tests/contract has their behaviour. */

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  Kind,
  type OutputEvent,
  type OutputOptions,
  type OutputTask,
  type OutputTaskDefinition,
  type Schema,
} from "leasehold";
import { z } from "zod";
import { running } from "./chat.js";
import { turns } from "./serving.js";
import { collect, gate } from "./support.js";

/** Starts `body` under the name `answer`. */
async function streaming(body: (task: OutputTask) => unknown, output: Schema | true = true) {
  const kind = new Kind("chat", { initial: () => 0 });
  const think = kind.task("think", { tries: 1, output, onFailure: kind.method("gaveUp", () => {}) }, body);
  const kit = await running([kind]);
  const id = await kind.open("a", (turn) => think.with({ name: "answer" }).start(turn));
  const read = (options?: OutputOptions) => think.output("a", { name: "answer", ...options });
  return { ...kit, kind, think, id, read };
}

function summary(event: OutputEvent): unknown {
  if (event.type === "end") return event.failure?.message ?? event.status;
  return event.type === "item" ? event.value : `attempt ${event.attempt}`;
}

test("J13: an output's types follow from its schema, or from the task's parameter", async () => {
  const kind = new Kind("chat", { initial: () => 0 });
  const length = z.string().transform((text) => text.length);
  const checked = kind.task("checked", { args: [z.string()], output: length }, (task, text) => task.emit(text));
  const bytes = kind.task("bytes", { output: true }, (task: OutputTask<Uint8Array>) => task.emit(Uint8Array.of(255)));
  // @ts-expect-error: An item is a string.
  kind.task("wrong", { output: z.string() }, (task) => task.emit(1));
  // @ts-expect-error: It has no output.
  kind.task("plain", { tries: 1 }, (task) => task.emit(1));
  await running([kind]);
  const ids: string[] = await kind.open("a", (turn) => [checked.start(turn, "abc"), bytes.start(turn)]);
  const numbers: OutputEvent<number>[] = await collect(checked.output("a", { id: ids[0] }));
  const parts: OutputEvent<Uint8Array>[] = await collect(await bytes.openOutput("a", { id: ids[1] }));
  assert.deepEqual([...numbers, ...parts].map(summary), [3, "succeeded", Uint8Array.of(255), "succeeded"]);
});

test("case 105: a reader that is cut at each event in turn gets each once, during the run and after it", async () => {
  const { read, cluster, kind } = await streaming(async (task) => {
    for (const word of "abc") await task.emit(word).then(turns);
    if (task.attempt === 1) await gate().opened;
  });
  const events: OutputEvent[] = [];
  while (events.at(-1)?.type !== "end") {
    events.push(...(await collect(read({ after: events.at(-1)?.cursor }), 1)));
    if (events.length === 3) await cluster.interruptTasks(kind, "a");
  }
  assert.deepEqual(events.map(summary), [..."abc", "attempt 2", ..."abc", "succeeded"]);
  for (const [at, { cursor }] of events.entries()) {
    assert.deepEqual(await collect(read({ after: cursor })), events.slice(Math.min(at + 1, events.length - 1)));
  }
  assert.deepEqual(await collect(read({ after: "" })), events.slice(4));
});

test("J13: emits that are not awaited keep their order and their value, and all come before the end", async () => {
  const { read } = await streaming(({ emit }) => {
    for (const item = { at: 0 }; item.at < 1500; item.at++) void emit(item);
  });
  const items = Array.from({ length: 1500 }, (_, at) => ({ at }));
  assert.deepEqual((await collect(read())).map(summary), [...items, "succeeded"]);
});

test("J13: a refused item fails its attempt and leaves no gap, although nobody awaits it", async () => {
  const refused = [
    [1, /item: .*expected string/],
    [undefined, /^item: /],
    ["x".repeat(1024 * 1024), /1048578 bytes/],
  ] as const;
  for (const [bad, why] of refused) {
    const { read } = await streaming((task) => {
      for (const item of ["a", bad, "b"]) void task.emit(item);
    }, z.string());
    const [first, end, ...rest] = (await collect(read())).map(summary);
    assert.deepEqual([first, rest], ["a", []]);
    assert.match(String(end), why);
  }
});

test("J13: a reader gets an error when its process stops, and none at its own signal", async () => {
  const { read, shards } = await streaming(() => gate().opened);
  const stop = new AbortController();
  const stopped = collect(read({ signal: stop.signal }));
  const told = assert.rejects(collect(read()), { name: "NotRun", code: "UNREACHABLE" });
  await turns();
  stop.abort();
  assert.deepEqual(await stopped, []);
  await Promise.all([shards.leave(), told]);
  await assert.rejects(collect(read()), { code: "UNREACHABLE" });
});

test("J13: openOutput waits for no item, and refuses bad input by its field", async () => {
  const { think, id } = await streaming(() => gate().opened);
  await think.openOutput("a", { id });
  await assert.rejects(think.openOutput("b", { id }), { name: "NotFound", status: 404 });
  const bad = {
    output: [{}, { id, name: "answer" }],
    id: [{ id: "0" }, { id: "x" }, { id: String(2n ** 63n) }, { id: 7 as never }],
    name: [{ name: "" }],
    after: [
      { id, after: "nonsense" },
      { id, after: 1 as never },
    ],
  };
  for (const [field, all] of Object.entries(bad)) {
    const refusal = { name: "NotRun", status: 400, body: new RegExp(`"field":"${field}"`) };
    for (const options of all) await assert.rejects(think.openOutput("a", options), refusal);
  }
});

test("J13: a task must declare its output, and otherwise starts as before", async () => {
  const kind = new Kind("chat", { initial: () => 0 });
  for (const options of [{ output: String }, { keepOutputMs: 1000 }, { output: true, keepOutputMs: 999 }]) {
    const message = new RegExp(`^${Object.keys(options).at(-1)}: `);
    assert.throws(() => kind.task("bad", options as never, () => {}), { code: "INVALID_OPTION", message });
  }
  const plain = kind.task("plain", { tries: 1 }, (task) => (task as OutputTask).emit(1)) as OutputTaskDefinition;
  const { cluster } = await running([kind]);
  await assert.rejects(plain.openOutput("a", { name: "answer" }), { code: "INVALID_FIELD", message: /^output: / });
  assert.equal(await kind.open("a", (turn) => plain.start(turn)), undefined);
  await assert.rejects(cluster.deliver(), /output: the task chat.plain has none/);
});

test("M3: emit inside a turn is refused", async () => {
  const kind = new Kind("chat", { initial: () => 0 });
  const nested = kind.task("nested", { tries: 1, output: true }, (task) => kind.open("a", () => task.emit(1)));
  const { cluster } = await running([kind]);
  await kind.open("a", (turn) => nested.start(turn));
  await assert.rejects(cluster.deliver(), /emit was used inside a turn/);
});
