import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { Kind, type Method } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { Scheduler } from "#internal/objects/owner/scheduler";
import { gate, recorder, until } from "./support.js";

const JOBS = 100;
const JOB_MS = 30;

/** Only work moves the clock, so a busy machine changes nothing. */
async function working(t: TestContext) {
  const clock = { now: performance.now(), jobs: 0 };
  t.mock.method(performance, "now", () => clock.now);
  const block = (): void => {
    clock.now += JOB_MS;
    clock.jobs++;
  };
  const blockLater = async (): Promise<void> => {
    await nextIteration();
    block();
    await nextIteration();
  };
  const kind = new Kind("worker", { initial: () => 0, onAlarm: blockLater });
  const methods = { plain: kind.method("plain", block), async: kind.method("async", blockLater) };
  const add = kind.method("add", (turn) => ++turn.state);
  const cluster = new TestShards(undefined, 1, { kinds: [kind], logger: recorder().logger });
  await cluster.assignAll();
  /** Makes them due in a millisecond. Without a method, they are alarms. */
  const plan = async (method: Method | undefined, key?: string): Promise<void> => {
    for (let at = 0; at < JOBS; at++) {
      await kind.open(`key ${at}`, (turn) => {
        if (method) turn.schedule({ afterMs: 1 }, method, key ?? turn.key);
        else turn.alarm = new Date(turn.now().getTime() + 1);
      });
    }
  };
  return { clock, kind, methods, add, cluster, plan };
}

const BURSTS = [
  ["plain timers", "plain"],
  ["timers that block after an await", "async"],
  ["timers of the caller's key", "plain", "caller"],
  ["alarms"],
] as const;

for (const [name, method, key] of BURSTS) {
  test(`M15: ${name} leave callers half the time, and hold none up for long`, async (t) => {
    const { clock, methods, add, cluster, plan } = await working(t);
    await plan(method && methods[method], key);
    const [began, done] = [clock.now, cluster.advance(1)];
    for (let calls = 0; clock.jobs < JOBS; calls++) {
      assert.ok(calls < 10_000, "the jobs get no time");
      const before = clock.jobs;
      await add.call("caller");
      assert.ok(clock.jobs - before <= 10, `a call waited for ${clock.jobs - before} jobs`);
      if (clock.jobs === before) await sleep(2);
      clock.now += 10;
    }
    await done;
    assert.ok((JOBS * JOB_MS) / (clock.now - began) < 0.6);
  });
}

test("M15: without callers jobs get all the time, between iterations, and a cheap method passes a backlog", async (t) => {
  const { clock, kind, methods, cluster, plan } = await working(t);
  const seen: number[] = [];
  const cheap = kind.method("cheap", () => seen.push(clock.jobs));
  await plan(methods.plain);
  await plan(cheap, "other");
  await kind.open("first", (turn) => turn.send(cheap, "first"));
  await cluster.deliver();
  clock.now += 10_000;
  const done = cluster.advance(1);
  for (let iterations = 0; clock.jobs < JOBS; iterations++) {
    assert.ok(iterations < 2 * JOBS, "the jobs pause");
    const before = clock.jobs;
    await nextIteration();
    assert.ok(clock.jobs - before <= 2);
  }
  await done;
  assert.ok(Number(seen[1]) <= 2, `the other method waited for ${seen[1]} jobs`);
});

test("M15: receivers that only wait all run at a time", async (t) => {
  const { clock, kind, cluster, plan } = await working(t);
  const { opened, open } = gate();
  let waiting = 0;
  const slow = kind.method("slow", async () => {
    waiting++;
    await opened;
  });
  await plan(slow);
  const done = cluster.advance(1);
  await until(() => {
    clock.now += 100;
    return waiting === JOBS;
  });
  open();
  await done;
});

test("M15: what falls due now takes turns with a backlog", async () => {
  const orderAfter = async (waitedMs: number): Promise<number[]> => {
    let now = 100;
    const scheduler = new Scheduler({ wallClock: () => now, steadyClock: () => now });
    const begun: number[] = [];
    const done = [1, 2, undefined, 9, 3].map(async (due) => {
      const job = scheduler.job("method", due);
      await job.admission();
      job.run(false, () => begun.push(job.due));
    });
    now += waitedMs;
    await Promise.all(done);
    return begun;
  };
  assert.deepEqual(await orderAfter(999), [1, 2, 100, 9, 3]);
  assert.deepEqual(await orderAfter(1000), [100, 1, 9, 2, 3]);
});

test("one slower async job does not hold back the cheap ones that follow it", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const scheduler = new Scheduler({ wallClock: () => 0, steadyClock: () => 0 });
  const costs = [0.9, ...new Array<number>(1000).fill(0)];

  let finished = 0;
  const runAll = async (): Promise<void> => {
    for (const cost of costs) {
      const job = scheduler.job("method");
      await job.admission();
      await job.run(true, async () => {
        now += cost;
      });
      finished++;
    }
  };
  const all = runAll();

  try {
    await until(() => finished === costs.length);
  } finally {
    // If jobs are held back, the clock must move for them to end.
    t.mock.restoreAll();
    await all;
  }
});
