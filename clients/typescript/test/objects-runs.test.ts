/** Runs, shared commits and long polls, line by line. */

import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import { type TestContext, test } from "node:test";
import { OutcomeUnknown, ShardMiddleware } from "leasehold";
import { FRAMEWORKS } from "./frameworks.js";
import { COMMITTED, failure, result, scripted } from "./scripted-runs.js";
import { listening, read } from "./serving.js";
import { gate, LONG_MS } from "./support.js";

const PATH = "/.well-known/leasehold-call";

test("M5: plain methods share a commit, one that throws leaves nothing, and nothing leaves before it is durable", async (t) => {
  const { kind, send, expect, run, ran, silent } = await scripted(t);
  send(run(1, "add", [1]), run(2, "add", [-5]), run(3, "peek"), run(4, "add", [2]), run(5, "peekLater"));
  const { json, entries, runs, line } = await expect("commit");
  const changes = [11, "1", 12, "3"];
  assert.deepEqual([json, entries.length, entries[0].last, entries[0].changes.flat()], ["3", 1, 12, changes]);
  const completed = runs.flatMap((it: { run: number; outcome: string }) => [it.run, it.outcome]);
  assert.deepEqual(completed, [1, result(1), 4, result(3)]);
  const reading = kind.read("a");
  await silent();
  assert.equal(await Promise.race([reading, "waits"]), "waits");
  send({ ...COMMITTED, to: line });
  assert.equal(await reading, 3);
  const rejected = '{"rejected":{"code":"REJECTED","message":"too little"}}';
  assert.deepEqual(await ran(5), { 1: result(1), 2: rejected, 3: result(1), 4: result(3), 5: result(3) });
});

test("M5: after a refused commit the turns run again one by one, and after an unknown one all are unknown", async (t) => {
  const { send, expect, run, ran } = await scripted(t);
  send(run(1, "add", [1]), run(2, "add", [2]), run(3, "add", [4]));
  await expect("commit", failure("BACKLOG_FULL"));
  assert.equal((await expect("commit", failure("BACKLOG_FULL"))).json, "1");
  assert.deepEqual(await ran(1), { 1: "BACKLOG_FULL" });
  for (const [id, sum] of [2, 6].entries()) {
    assert.equal((await expect("commit", COMMITTED)).entries[0].last, 11 + id);
    assert.deepEqual(await ran(1), { [id + 2]: result(sum) });
  }
  send(run(4, "add", [1]), run(5, "peek"));
  await expect("commit", failure("OUTCOME_UNKNOWN"));
  assert.deepEqual(await ran(2), { 4: "OUTCOME_UNKNOWN", 5: "OUTCOME_UNKNOWN" });
});

test("M5: a batch ends before a timer, after a delete, at a turn's limits, at 256 runs and after 10 ms", async (t) => {
  const { kind, send, expect, run, ran, now } = await scripted(t);
  kind.method("drop", (turn) => turn.delete());
  kind.method("fill", (turn) => Array.from({ length: 6000 }, () => turn.log("many").append(0)).length);
  kind.method("slow", (turn) => {
    const later = performance.now() + 10;
    now.mock.mockImplementation(() => later);
    turn.state++;
  });
  const adds = Array.from({ length: 257 }, (_, at) => run(at + 10, "add", [1]));
  const timer = run(2, "add", [1], { due: 1 });
  send(run(1, "add", [1]), timer, run(3, "drop"), run(4, "fill"), run(5, "fill"), run(6, "slow"), ...adds);
  const commits = [];
  for (const size of [1, 2, 1, 2, 256, 1]) {
    commits.push(await expect("commit", COMMITTED));
    assert.equal(commits.at(-1)?.runs.length, size);
    await ran(size);
  }
  assert.deepEqual([commits[1]?.delete, commits[1]?.entries, commits[3]?.entries[0].last], [true, undefined, 12_000]);
});

test("M2, M9: an unchanged run is committed only to keep its outcome or consume its message", async (t) => {
  const { kind, send, expect, run, ran } = await scripted(t);
  kind.method("fail", () => assert.fail());
  send(run(1, "peek"), run(2, "fail", [], { message: true }));
  await ran(2);
  send(run(3, "fail", [], { keep: true }));
  assert.equal((await expect("commit", COMMITTED)).runs[0].run, 3);
  await expect("ran");
  send(run(4, "add", [-1], { message: true }), run(5, "peek", [], { message: true }));
  const { runs, json, entries } = await expect("commit");
  assert.deepEqual([runs.map(({ run }: { run: number }) => run), json, entries], [[4, 5], undefined, undefined]);
});

test("M2: a run is refused under another epoch, or when it is withdrawn before it has begun", async (t) => {
  const { send, expect, run, ran } = await scripted(t);
  send(run(1, "add", [1], { epoch: 5 }), run(2, "add", [1]), run(3, "add", [1]));
  assert.deepEqual(await ran(1), { 1: "NOT_MINE" });
  const { line } = await expect("commit");
  send(run(4, "add", [1]), { type: "withdraw", run: 3 }, { type: "withdraw", run: 4 });
  assert.deepEqual(await ran(1), { 4: "WITHDRAWN" });
  send({ ...failure("BACKLOG_FULL"), to: line });
  assert.deepEqual(await ran(1), { 3: "WITHDRAWN" });
  assert.equal((await expect("commit")).runs[0].run, 2);
});

test("M3: a hand-over refuses waiting runs, waits for a shared commit, and admits callers that hold a shard", async (t) => {
  const { holder, send, expect, run, ran } = await scripted(t);
  send(run(1, "add", [1]), run(2, "add", [1]), run(3, "peekLater"));
  const { line } = await expect("commit");
  await holder.answer({ leaving: { 0: LONG_MS } });
  send(run(4, "peek"), run(5, "peek", [], { holds: true }));
  assert.deepEqual(await ran(2), { 3: "NOT_MINE", 4: "NOT_MINE" });
  send({ ...COMMITTED, to: line });
  assert.deepEqual(await ran(3), { 1: result(1), 2: result(2), 5: result(2) });
  await holder.line("claim", ({ have }) => !have[0]);
});

test("M2: when the connection breaks, a call is unknown, a read is sent again, and runs get no answer", async (t) => {
  const { kind, add, holder, send, expect, greet, run, silent } = await scripted(t);
  send(run(1, "add", [1]), run(2, "peekLater"));
  await expect("commit");
  const [call, state] = [assert.rejects(add.call("b", 1), OutcomeUnknown), kind.at("b").read()];
  await expect("call");
  await expect("read");
  holder.objects.socket?.destroy();
  await Promise.all([call, greet()]);
  await expect("read", { type: "state", tag: "t", json: "9" });
  assert.equal(await state, 9);
  await silent();
});

test("M2: a result that only the caller refuses says that the method has run", async (t) => {
  const { add, expect } = await scripted(t);
  const call = assert.rejects(add.call("a", 1), {
    code: "INVALID_RESULT",
    message: /^counter.add has run, .* result: /,
  });
  await Promise.all([call, expect("call", { type: "outcome", outcome: result("one") })]);
});

test("M7: all followers of a log ask once, ask again after a passing error, and abandon with the last", async (t) => {
  const { kind, expect, silent } = await scripted(t);
  const stop = new AbortController();
  setMaxListeners(0, stop.signal);
  const followers = Array.from({ length: 100 }, () => kind.at("b").log("sums").follow({ signal: stop.signal }));
  const next = () => Promise.all(followers.map((follower) => follower.next()));
  const first = next();
  assert.equal((await expect("follow", { type: "appended", cursor: "c0", entries: [] })).wait, undefined);
  await expect("follow", failure("UNREACHABLE"));
  await expect("follow", { type: "appended", cursor: "c0", entries: [] });
  await expect("follow", { type: "appended", cursor: "c1", entries: [["c1", 1, "5"]] });
  assert.deepEqual((await first)[99]?.value, { cursor: "c1", number: 1, value: 5 });
  const second = next();
  const { cursor, wait, line } = await expect("follow");
  await silent();
  stop.abort();
  assert.deepEqual(
    [cursor, wait, (await expect("abandon")).request, (await second)[0]?.done],
    ["c1", true, line, true],
  );
});

async function served(t: TestContext) {
  const [kit, http] = [await scripted(t), await listening(t)];
  new ShardMiddleware(kit.shards, { key: ({ url }) => (url === "/free" ? undefined : "a") }).attach(http.server);
  return { ...kit, ...http };
}

const PROVEN = { method: "POST", headers: { "leasehold-proof": "p", "content-type": "application/json" } };

for (const [name, mount] of Object.entries(FRAMEWORKS)) {
  test(`M4: the reserved path goes to the holder, before ${name} and its body parser`, async (t) => {
    const { server, call, expect } = await served(t);
    await mount(server, () => assert.fail());
    const answer = call(PATH, PROVEN, "{ zoë");
    const { proof, body } = await expect("serve", { type: "served", status: 409, body: "naïve" });
    const { status, headers, body: text } = await answer;
    assert.deepEqual([proof, body], ["p", "{ zoë"]);
    assert.deepEqual([status, headers["content-type"], text], [409, "application/x-leasehold", "naïve"]);
  });

  test(`M2: ${name} answers for a rejection that its handler does not catch`, async (t) => {
    const { server, call, add, expect } = await served(t);
    await mount(server, () => add.call("b", 1));
    const answer = call("/", PROVEN, "{}");
    await expect("call", { type: "outcome", outcome: '{"rejected":{"code":"too\\nlittle","message":"more"}}' });
    const { status, body } = await answer;
    const { reason, code, detail } = JSON.parse(body);
    assert.deepEqual([status, reason, code, detail], [422, "REJECTED", "too\nlittle", "more"]);
  });
}

test("M4: the reserved path refuses what has no proof, is too long, is no text, or is for another member", async (t) => {
  const { call, begin, holder, expect, silent } = await served(t);
  const statusOf = async (body: Buffer, headers = {}) => {
    const { request, head } = begin(PATH, { ...PROVEN, headers: { ...PROVEN.headers, ...headers }, agent: false });
    request.on("error", () => {}).write(body);
    if (body.length < 10) request.end();
    return (await read(head)).status;
  };
  assert.equal((await call(PATH, { method: "POST" }, "{}")).status, 403);
  assert.equal(await statusOf(Buffer.alloc(4 * 2 ** 20 + 1)), 413);
  assert.equal(await statusOf(Buffer.of(0xff)), 400);
  await holder.answer({ own: { 0: 7 }, member: "this" });
  assert.equal(await statusOf(Buffer.of(1), { "leasehold-member": "other" }), 421);
  await silent();
  const { request, head } = begin(PATH, { ...PROVEN, headers: { ...PROVEN.headers, expect: "100-continue" } });
  request.on("continue", () => request.end("{}"));
  await expect("serve");
  holder.objects.socket?.destroy();
  assert.equal((await read(head)).status, 504);
});

test("M3: a call says whether its request holds a shard, and that request cannot be refused afterwards", async (t) => {
  const { server, call, kind, add, holder, expect } = await served(t);
  const { opened, open } = gate();
  server.on("request", async ({ url }, response) => {
    await add.call("b", 1);
    if (url === "/free") await opened.then(() => kind.read("a"));
    response.end();
  });
  const outcome = { type: "outcome", outcome: result(1) };
  assert.equal((await Promise.all([expect("call", outcome), call("/")]))[0].holds, true);
  const refused = call("/free");
  assert.equal((await expect("call", outcome)).holds, undefined);
  await holder.answer({ own: {} });
  open();
  assert.equal((await refused).status, 500);
});

test("M15: a caller passes the key's messages, which keep their order through a refusal and a withdrawal", async (t) => {
  const { send, expect, run, ran } = await scripted(t);
  const idsIn = ({ runs }: { runs?: { run: number }[] }) => runs?.map(({ run }) => run);
  send(...[1, 2, 3, 4].map((id) => run(id, "add", [1], { message: true })));
  const shared = await expect("commit");
  assert.deepEqual(idsIn(shared), [1, 2, 3, 4]);
  send(run(5, "add", [1]), { type: "withdraw", run: 3 }, { ...failure("BACKLOG_FULL"), to: shared.line });
  assert.deepEqual(await ran(1), { 3: "WITHDRAWN" });
  for (const [at, id] of [1, 5, 2, 4].entries()) {
    assert.deepEqual(idsIn(await expect("commit", COMMITTED)), [id]);
    assert.deepEqual(await ran(1), { [id]: result(id === 5 ? at + 1 : null) });
  }
});

test("B4: a call is not begun after its deadline, though no withdrawal has come", async (t) => {
  const { send, expect, run, ran } = await scripted(t);
  const late = { begin_by: 1 };
  send(run(1, "add", [10], late), run(2, "add", [1], { begin_by: 2 ** 50 }), run(3, "add", [100], late));
  assert.deepEqual(await ran(1), { 1: "WITHDRAWN" });
  assert.equal((await expect("commit", COMMITTED)).json, "1");
  assert.deepEqual(await ran(2), { 2: result(1), 3: "WITHDRAWN" });
});
