/** Calls for the process's own objects, line by line. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { type TestContext, test } from "node:test";
import { NotRun, OutcomeUnknown } from "leasehold";
import { COMMITTED, failure, result, scripted } from "./scripted-runs.js";
import { gate } from "./support.js";

const CALL_ID = { random: "abc", expires: 1 };

const local = (t: TestContext) => scripted(t, undefined, ["local_calls"]);

test("M1: a local call sends only its commit, and is answered once that is durable", async (t) => {
  const { add, send, expect, silent } = await local(t);
  const calling = add.call("a", 2);
  const { runs, line } = await expect("commit");
  assert.deepEqual([runs[0].method, runs[0].timeout_ms, runs[0].outcome], ["add", 30_000, result(2)]);
  assert.equal(await Promise.race([calling, "waits"]), "waits");

  send({ ...COMMITTED, to: line });
  assert.equal(await calling, 2);
  await silent();
});

test("M1: a local call that stores nothing is only counted by the holder, and lets the event loop turn", async (t) => {
  const { kind, expect } = await local(t);
  let hasTurned = false;
  setImmediate(() => {
    hasTurned = true;
  });
  assert.equal(await kind.method("look", () => hasTurned).call("a"), true);

  const { method, tried } = await expect("called");
  assert.deepEqual([method, tried.outcome], ["look", result(null)]);
});

test("M1: a local method does not see its caller's context", async (t) => {
  const { kind } = await local(t);
  const user = new AsyncLocalStorage<string>();
  const who = kind.method("who", () => user.getStore() ?? "nobody");
  assert.equal(await user.run("ann", () => who.call("a")), "nobody");
});

test("M2: an unknown local commit is repeated under its id, and a refusal then means unknown", async (t) => {
  const { add, send, expect } = await local(t);
  const refused = assert.rejects(add.call("a", 2), OutcomeUnknown);
  const { runs, line } = await expect("commit");
  send({ type: "unsettled", call: runs[0].call, id: CALL_ID }, { ...failure("OUTCOME_UNKNOWN"), to: line });

  const { tried, args } = await expect("call", failure("OVERLOADED"));
  assert.deepEqual([tried.id, tried.code, args], [CALL_ID, "OUTCOME_UNKNOWN", "[2]"]);
  await refused;
});

test("M2: an unknown local commit without an id is not repeated", async (t) => {
  const { add, expect, silent } = await local(t);
  const refused = assert.rejects(add.call("a", 2), OutcomeUnknown);
  await expect("commit", failure("OUTCOME_UNKNOWN"));
  await refused;
  await expect("called");
  await silent();
});

test("M2: the holder takes over a local call whose commit is refused", async (t) => {
  const { add, expect } = await local(t);
  const calling = add.call("a", 2);
  await expect("commit", failure("VERSION_CONFLICT"));
  const { tried } = await expect("call", { type: "outcome", outcome: result(7) });
  assert.deepEqual([await calling, tried.code, tried.id], [7, "VERSION_CONFLICT", undefined]);
});

test("B4: at its deadline, a waiting local call is withdrawn, and a running one is unknown", async (t) => {
  const { kind, add, expect, now } = await local(t);
  const hasBegun = gate();
  const mayEnd = gate();
  const wait = kind.method("wait", async () => {
    hasBegun.open();
    await mayEnd.opened;
  });
  const pass = () => {
    const later = performance.now() + 1000;
    now.mock.mockImplementation(() => later);
  };

  const running = assert.rejects(wait.with({ timeoutMs: 50 }).call("a"), OutcomeUnknown);
  const waiting = assert.rejects(add.with({ timeoutMs: 50 }).call("a", 2), NotRun);
  await hasBegun.opened;
  pass();
  assert.equal((await expect("call", failure("UNREACHABLE"))).tried.code, "WITHDRAWN");
  await waiting;

  pass();
  await running;
  mayEnd.open();
  await expect("called");
});

test("C10: a local call of an object with a held method is left to the holder", async (t) => {
  const { kind, add, send, expect, run, ran } = await local(t);
  send({ type: "held", work: [{ kind: kind.name, key: "a", work: "method", method: "add" }] }, run(1, "peek"));
  await ran(1);

  const refused = assert.rejects(add.call("a", 2), NotRun);
  assert.equal((await expect("call", failure("OVERLOADED"))).tried, undefined);
  await refused;
});

test("C10: a local call is withdrawn if its object's load brings a held method", async (t) => {
  const { kind, add, send, expect } = await local(t);
  const refused = assert.rejects(add.call("b", 2), NotRun);
  const { line } = await expect("load");
  const work = [{ kind: kind.name, key: "b", work: "method", method: "add" }];
  send({ type: "held", work }, { type: "object", version: 0, to: line });

  assert.equal((await expect("call", failure("OVERLOADED"))).tried.code, "WITHDRAWN");
  await refused;
});

test("a call with an idempotency key goes through the holder", async (t) => {
  const { add, expect } = await local(t);
  const calling = add.with({ idempotencyKey: "k" }).call("a", 2);
  const { tried } = await expect("call", { type: "outcome", outcome: result(7) });
  assert.deepEqual([await calling, tried], [7, undefined]);
});
