import assert from "node:assert/strict";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Kind, NotMine, NotRun, ObjectError, QuotaError, Rejected } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { kit, recorder } from "./support.js";

async function accounts() {
  const { logger, logs } = recorder();
  const kind = new Kind("account", { initial: () => 0 });
  /** The next call of `pay` throws the first of them. */
  const errors: Error[] = [];
  const pay = kind.method("pay", (turn, { amount }: { amount: number; to?: string }) => {
    if (errors.length > 0) throw errors.shift();
    turn.state += amount;
    return turn.state;
  });
  const cluster = new TestShards(undefined, 1, { kinds: [kind], logger });
  await cluster.assignAll();
  return { kind, pay, payOnce: pay.with({ idempotencyKey: "1" }), errors, cluster, logs };
}

test("M6: what would be lost after delete() is refused at once, and a message is still sent", async () => {
  const { kind, pay, cluster } = await accounts();
  await pay.call("a", { amount: 9 });
  await kind.open("a", (turn) => {
    turn.delete();
    const writes = [() => turn.log("l").append(1), () => turn.map("m").put("k", 1)];
    for (const write of writes) assert.throws(write, { code: "INVALID_STATE", message: /delete\(\)/ });
    turn.alarm = null;
    turn.map("m").delete("k");
    turn.send(pay, "b", { amount: 1 });
  });
  await cluster.deliver();
  assert.deepEqual([await kind.read("a"), await kind.read("b")], [0, 1]);
});

test("A2: a state that is assigned after delete() fails the turn", async () => {
  const { kind, pay } = await accounts();
  await pay.call("a", { amount: 9 });
  const reset = kind.open("a", (turn) => {
    turn.delete();
    turn.state = 7;
  });
  await assert.rejects(reset, { code: "INVALID_STATE", message: /delete\(\)/ });
  assert.equal(await kind.read("a"), 9);
});

test("K7: an alarm of a kind without onAlarm is logged once", async () => {
  const { kind, cluster, logs } = await accounts();
  const served = cluster.shards.objects("served", { initial: () => 0, onAlarm() {} });
  for (const objects of [served, kind, kind])
    await objects.open("a", (turn) => Object.assign(turn, { alarm: turn.now() }));
  assert.match(logs.join("\n"), /^warn leasehold: account "a": .*no onAlarm.*$/);
});

test("M2: an idempotency key keeps the user's error, and none of ours that passes", async () => {
  const { payOnce, errors } = await accounts();
  errors.push(new NotRun("BACKLOG_FULL", "full"), new QuotaError("QUOTA_EXHAUSTED", "later", 50));
  for (const { message } of [...errors])
    await assert.rejects(payOnce.call("a", { amount: 5 }), { name: "NotRun", message });
  // The holder repeats the call after these.
  errors.push(new NotRun("UNREACHABLE", "away"), new NotMine(1, "HANDOFF_IN_PROGRESS", "moving"));
  assert.equal(await payOnce.call("a", { amount: 5 }), 5);
  errors.push(new RangeError("mine"));
  for (const _ of [1, 2]) await assert.rejects(payOnce.call("b", { amount: 5 }), { errorName: "RangeError" });
});

test("M2: an idempotency key is refused for arguments that differ as JSON", async () => {
  const { payOnce } = await accounts();
  await payOnce.call("a", { amount: 5, to: "b" });
  assert.equal(await payOnce.call("a", { to: "b", amount: 5 }), 5);
  await assert.rejects(payOnce.call("a", { amount: 500 }), { name: "NotRun", code: "INVALID_ARGUMENT" });
});

test("M2: a call or a read with a bad key or name has not run", async () => {
  const { kind, pay } = await accounts();
  const attempts: (() => Promise<unknown>)[] = [
    () => pay.call("", { amount: 1 }),
    async () => pay.with({ idempotencyKey: "" }),
    () => kind.at("a").call(""),
    () => kind.at("").read(),
    () => kind.at("").watch().next(),
    () => kind.at("a").log("").follow().next(),
  ];
  for (const attempt of attempts) await assert.rejects(attempt, { name: "NotRun", code: "INVALID_FIELD" });
});

test("the errors of a second copy of the package count as ours", async (t) => {
  const folder = mkdtempSync(fileURLToPath(new URL("../copy-", import.meta.url)));
  t.after(() => rmSync(folder, { recursive: true }));
  cpSync(new URL("../../dist", import.meta.url), folder, { recursive: true });
  const other: typeof import("leasehold") = await import(`${folder}/index.js`);
  assert.notEqual(other.Rejected, Rejected);
  const { pay, errors } = await accounts();
  errors.push(new other.Rejected("no", { code: "SOLD_OUT" }));
  const error: unknown = await pay.call("a", { amount: 1 }).catch((error) => error);
  class SoldOut extends Rejected {}
  const classes = [other.Rejected, other.ObjectError, other.NotRun, SoldOut];
  assert.deepEqual(
    classes.map((type) => error instanceof type),
    [true, true, false, false],
  );
  assert.ok([SoldOut, ObjectError].every((type) => new SoldOut("no") instanceof type));
  const lease = await kit().cluster.assign(0);
  await assert.rejects(lease.write(() => Promise.reject(new other.Fenced(9))));
  assert.equal(lease.over.reason.why, "FENCED");
});
