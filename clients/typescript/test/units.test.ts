/** An application of `shard-manager up` or `dev`. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Client, connect, type JoinOptions, join, Kind } from "leasehold";
import { withoutManager } from "leasehold/testkit";
import { recorder, ScriptedHolder, until } from "./support.js";

const STORE = "postgres://ann:hunter2@db.invalid/shop";
const SHARED = { managers: "m:1", cluster: "shop", store: STORE, join_token_file: "/run/token" };
const UNIT = { ...SHARED, address: "10.0.0.5:7472", grace_ms: 9000, unit: "/run/unit", of_a_later_release: [1] };
const THIRTY_DAYS_MS = 30 * 86_400_000;

function setVariable(t: TestContext, value: object | string): void {
  process.env.LEASEHOLD_JOIN = typeof value === "string" ? value : JSON.stringify(value);
  t.after(() => delete process.env.LEASEHOLD_JOIN);
}

async function joined(t: TestContext, options: JoinOptions<string> = {}, variable: object = UNIT) {
  setVariable(t, variable);
  const holder = await new ScriptedHolder().listen(t);
  const joining = join({ socket: holder.path, logger: recorder().logger, ...options });
  // The holder is unfit until the unit has reached the application's port.
  await holder.answer({ ready: false });
  return { holder, shards: await joining, sent: (await holder.line("hello")).options };
}

test("U1: join without managers passes the unit's options on, and returns before the unit admits it", async (t) => {
  const { shards, sent } = await joined(t);
  assert.deepEqual(sent, { ...UNIT, max_preparing: 0, program: "units.test", strict_idempotency: true });
  assert.equal(shards.ready, false);
});

test("U1: an explicit option wins over the unit's, and an undefined one does not", async (t) => {
  const { shards, sent } = await joined(t, { graceMs: 5, store: undefined });
  assert.deepEqual([sent.grace_ms, sent.store], [5, STORE]);
  shards.objects("cart", { initial: () => 0 });
});

test("U1: with managers or via, the variable is not read", async (t) => {
  setVariable(t, "broken");
  const defaults = { name: "a", max_preparing: 0, service: "units.test" };
  const holder = await new ScriptedHolder().listen(t);
  await holder.join({ logger: recorder().logger });
  assert.deepEqual((await holder.line("hello")).options, { ...defaults, managers: "m:1" });
  const { options } = await holder.worker(t, () => connect({ via: "g:1", kinds: [], secretFile: "s" }));
  assert.deepEqual(options, { via: "g:1", secret_file: "s" });
});

test("U1: without the variable, the error names managers, up and dev", async () => {
  const message = /^managers: .*`shard-manager up -- COMMAND` or `shard-manager dev -- COMMAND`/;
  const calls = [
    () => join(),
    () => join({ kinds: [] }),
    () => join(null, {}),
    () => connect(),
    () => connect({ kinds: [] }),
  ];
  for (const call of calls) await assert.rejects(call(), { code: "INVALID_OPTION", message });
});

test("U1: a broken variable is named, and never quoted", async (t) => {
  for (const value of [STORE, `"${STORE}"`, "null", [STORE], { store: STORE }, { ...UNIT, cluster: [STORE] }]) {
    setVariable(t, value);
    for (const start of [() => join(), () => connect()]) {
      await assert.rejects(start(), ({ message, cause }: Error) => {
        assert.match(message, /^LEASEHOLD_JOIN: /);
        assert.doesNotMatch(`${message} ${cause}`, /postgres|hunter2/);
        return true;
      });
    }
  }
});

test("U1: a worker takes only a worker's options, and its secretFile replaces the unit's store", async (t) => {
  setVariable(t, { ...UNIT, name: "executor-1", debugging: true });
  const sentBy = async (start: () => Promise<Client>) =>
    (await (await new ScriptedHolder().listen(t)).worker(t, start)).options;
  assert.deepEqual(await sentBy(() => connect()), SHARED);
  const { store: _, ...others } = SHARED;
  assert.deepEqual(await sentBy(() => connect({ secretFile: "s" })), { ...others, secret_file: "s" });
});

test("U1: withoutManager runs an application that names no managers", async () => {
  const carts = new Kind("cart", { initial: () => 0 });
  for (const start of [() => join({ kinds: [carts] }), () => connect({ kinds: [carts] })]) {
    const { test } = await withoutManager<unknown>(start);
    assert.equal(await carts.at("ann").read(), 0);
    await test.shards.leave();
  }
});

test("U7: a unit gets service only if the user gave it, and the script's name as program", async (t) => {
  const { sent } = await joined(t, { service: "shop" });
  assert.deepEqual([sent.service, sent.program], ["shop", "units.test"]);
  const { sent: withoutService } = await joined(t);
  assert.equal("service" in withoutService, false);
});

test("U7: the first claim has the kinds of join, and a kind that is declared later is claimed at once", async (t) => {
  const { holder, shards } = await joined(t, { kinds: [new Kind("cart", { initial: () => 0 })] });
  assert.deepEqual(holder.lines.find(({ type }) => type === "claim")?.kinds, ["cart"]);
  shards.objects("stock", { initial: () => 0 });
  assert.deepEqual((await holder.line("claim", ({ kinds }) => kinds.length > 1)).kinds, ["cart", "stock"]);
});

test("U8: a breakpoint of an hour costs neither the turn nor a shard with a task and a checked lease", async (t) => {
  const { handler, events } = recorder();
  const overflows = t.mock.method(process, "emitWarning");
  const { holder, shards, sent } = await joined(t, { handler }, { ...UNIT, debugging: true });
  assert.equal(sent.debugging, true);
  await holder.answer({ own: { 0: 7 }, valid_ms: THIRTY_DAYS_MS });
  const lease = await until(() => shards.held()[0]);
  lease.spawn((signal) => once(signal, "abort"));
  const reply = async (answer: object) => {
    const { line: to } = await until(() => holder.objects.lines.shift());
    holder.send({ ...answer, to }, holder.objects.socket);
  };
  await reply(holder.greeting);
  const turn = shards.objects("cart", { initial: () => ({ count: 0 }) }).open("ann", async ({ state }) => {
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + 3_600_000);
    assert.ok(await lease.guard(() => lease.validForMs > 0));
    // The timer that watches the deadline runs meanwhile.
    await sleep(300);
    return ++state.count;
  });
  await reply({ type: "object", version: 0 });
  await reply({ type: "committed", version: 1 });
  assert.equal(await turn, 1);
  assert.deepEqual([events, shards.held(), overflows.mock.callCount()], [["assigned 0@7"], [lease], 0]);
});
