import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { watchEncoded } from "leasehold";
import { add, type Counter, counters } from "./objects.js";

const WATCHERS = 2000;

/** Takes the first state of each watcher. `second` settles with their next ones. */
async function watching<V>(count: number, watch: () => AsyncGenerator<V, void>, onState = () => {}) {
  const watchers = Array.from({ length: count }, watch);
  await Promise.all(watchers.map((states) => states.next()));
  const follow = async (states: AsyncGenerator<V, void>) => {
    const { value } = await states.next();
    onState();
    await states.return();
    return value;
  };
  return { second: Promise.all(watchers.map(follow)) };
}

test("K8: one commit to 2,000 watchers does not block the event loop", async (t) => {
  const { objects } = await counters();
  // Each watcher takes a millisecond of the clock.
  const start = performance.now();
  let served = 0;
  const { second } = await watching(
    WATCHERS,
    () => objects.watch("a"),
    () => served++,
  );
  const clock = t.mock.method(performance, "now", () => start + served);
  const adding = objects.open("a", add);
  const atOnce: number[] = [];
  while (served < WATCHERS) {
    const before = served;
    await nextIteration();
    atOnce.push(served - before);
  }
  clock.mock.restore();
  assert.ok(Math.max(...atOnce) <= 20, `${Math.max(...atOnce)} watchers ran in one iteration`);
  assert.deepEqual([await adding, await second], [1, Array(WATCHERS).fill({ count: 1 })]);
  assert.equal(new Set(await second).size, WATCHERS);
});

test("K8: watchers that ask for it share one decoded state", async () => {
  const { objects } = await counters();
  const { second } = await watching(50, () => objects.watch("a", { shared: true }));
  await objects.open("a", add);
  const states = [...new Set(await second)] as Counter[];
  assert.deepEqual(states, [{ count: 1 }]);
  for (const state of states) state.count = 7;
  assert.deepEqual(await objects.read("a"), { count: 1 });
  assert.deepEqual((await objects.watch("a", { shared: true }).next()).value, { count: 1 });
});

test("K8: watchers that ask for it share the stored text or bytes", async () => {
  const codec = { encode: ({ count }: Counter) => Uint8Array.of(count), decode: () => ({ count: 0 }) };
  for (const [kind, first, next] of [
    [{}, '{"count":0}', '{"count":1}'],
    [{ codec }, Uint8Array.of(0), Uint8Array.of(1)],
  ] as const) {
    const { objects } = await counters(kind);
    assert.deepEqual((await watchEncoded(objects, "new").next()).value, first);
    const { second } = await watching(2, () => watchEncoded(objects, "a"));
    await objects.open("a", add);
    assert.deepEqual([...new Set(await second)], [next]);
    assert.throws(() => watchEncoded({ ...objects }, "a"), { name: "TypeError", message: /^objects: / });
  }
});
