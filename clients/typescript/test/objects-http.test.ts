import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Kind, ObjectError, type ObjectErrorCode, Rejected } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { z } from "zod";
import { FRAMEWORKS, POST } from "./frameworks.js";
import { add, type Counter, slowTurn } from "./objects.js";
import { assertFailed, assertRefused, SHORT_GRACE, serving } from "./serving.js";
import { until } from "./support.js";

const STATUSES = {
  OVERLOADED: 429,
  VERSION_CONFLICT: 409,
  STORE_UNAVAILABLE: 503,
  INVALID_STATE: 500,
  NESTED_TURN: 500,
  TURN_CANCELLED: 504,
  OUTCOME_UNKNOWN: 504,
};

async function servingObjects(t: TestContext, settings = {}) {
  const kit = await serving(t, settings);
  return { ...kit, objects: kit.shards.objects<Counter>("counter", { initial: () => ({ count: 0 }) }) };
}

for (const [name, mount] of Object.entries(FRAMEWORKS)) {
  test(`${name}: an ObjectError becomes its problem, and only the log names the database`, async (t) => {
    const { server, call, objects, mine, logs } = await servingObjects(t);
    await mount(server, (_, body) => {
      const [key, code] = body as [string, ObjectErrorCode];
      return objects.open(key, () => Promise.reject(new ObjectError(code, "db.invalid")));
    });
    for (const [code, expected] of Object.entries(STATUSES)) {
      const { status, headers, body } = await call("/", POST, JSON.stringify([mine, code]));
      const [reason, outcome] = expected === 504 ? ["OUTCOME_UNKNOWN", "unknown"] : [code];
      assert.deepEqual([status, JSON.parse(body).reason, headers["leasehold-outcome"]], [expected, reason, outcome]);
      assert.deepEqual([headers["content-type"], headers["leasehold-shard"]], ["application/problem+json", undefined]);
      assert.doesNotMatch(body, /db\.invalid/);
      assert.equal(logs.splice(0).filter((line) => line.includes("db.invalid")).length, Number(expected >= 500));
    }
    const { status, body } = await call("/", POST, '[""]');
    assert.deepEqual([status, JSON.parse(body).field], [400, "key"]);
  });

  test(`${name}: a Rejected that the route itself throws becomes its problem`, async (t) => {
    const { server, call } = await servingObjects(t);
    await mount(server, () => Promise.reject(new Rejected("not enough", { code: "SOLD_OUT" })));
    const { status, body } = await call("/", POST, "{}");
    assert.deepEqual([status, JSON.parse(body).code, JSON.parse(body).detail], [422, "SOLD_OUT", "not enough"]);
  });

  test(`${name}, M16: a 422 has the data of a rejection as JSON, also if a schema has decoded it`, async (t) => {
    const { server, call } = await servingObjects(t);
    const seats = new Kind("seat", { initial: () => 0 });
    const book = seats.method("book", { refusal: z.object({ free: z.int().transform(BigInt) }) }, () => {
      throw new Rejected("sold out", { data: { free: 3 } });
    });
    await new TestShards(undefined, 1, { kinds: [seats] }).assignAll();
    await mount(server, () => book.call("a"));
    const { status, body } = await call("/", POST, "{}");
    assert.deepEqual([status, JSON.parse(body).data], [422, { free: 3 }]);
  });

  test(`${name}, M16: a route's own Rejected whose data is not JSON becomes a 500 that says so`, async (t) => {
    const { server, call } = await servingObjects(t);
    await mount(server, () => Promise.reject(new Rejected("sold out", { data: { free: 3n } })));
    const { status, body } = await call("/", POST, "{}");
    assert.deepEqual([status, JSON.parse(body).reason], [500, "INVALID_STATE"]);
    assert.match(JSON.parse(body).detail, /data\.free is a bigint/);
  });

  test(`${name}, J10: a call to an object that must exist, and does not, becomes a 404`, async (t) => {
    const { server, call, logs } = await servingObjects(t);
    const users = new Kind("user", { initial: () => 0, storeInitial: true });
    const greet = users.method("greet", { mustExist: true }, () => "hello");
    await new TestShards(undefined, 1, { kinds: [users] }).assignAll();
    await mount(server, () => greet.call("ann"));
    const { status, headers, body } = await call("/", POST, "{}");
    assert.deepEqual([status, JSON.parse(body).reason, logs], [404, "NOT_FOUND", []]);
    assert.equal(headers["content-type"], "application/problem+json");
  });

  test(`${name}, F1: a request has entered once its block begins, and not by a read or a watch`, async (t) => {
    const { server, call, objects, mine, theirs } = await servingObjects(t);
    await mount(server, async (_, body) => {
      await Promise.all([objects.read(mine), objects.watch(mine).next()]);
      for (const key of body as string[]) await objects.open(key, add);
    });
    assertRefused(await call("/", POST, JSON.stringify([theirs])), "WRONG_OWNER", "1");
    assertFailed(await call("/", POST, JSON.stringify([mine, theirs])));
  });

  test(`${name}, F1: a hand-over refuses a waiting turn, unless its request holds the shard`, async (t) => {
    const { server, call, cluster, objects, mine, path } = await servingObjects(t);
    const endpoint = t.mock.fn(() => objects.open(mine, add));
    await mount(server, endpoint);
    const { finish } = await slowTurn(objects, mine);
    const [keyless, keyed] = [call("/", POST, "{}"), call(path, POST, "{}")];
    await until(() => endpoint.mock.callCount() === 2);
    const moved = cluster.revoke(0);
    assertRefused(await keyless, "HANDOFF_IN_PROGRESS", "0");
    finish();
    assert.deepEqual([(await keyed).body, await moved], ["2", "HANDED_OVER"]);
  });
}

test("K3: the waiting turn of a request that holds the shard is cancelled at half the grace", async (t) => {
  const { server, call, cluster, objects, mine, path, logs } = await servingObjects(t, SHORT_GRACE);
  await slowTurn(objects, mine);
  server.on("request", () => Promise.all([objects.open(mine, () => assert.fail("it ran")), cluster.revoke(0)]));
  assert.equal((await call(path)).status, 504);
  assert.match(logs.join(), /TURN_CANCELLED/);
});

test("an application that catches an ObjectError keeps its own response", async (t) => {
  const { server, call, objects } = await servingObjects(t);
  server.on("request", (_, response) => objects.read("").catch(() => response.writeHead(400).end("mine")));
  assert.equal((await call("/")).body, "mine");
});

const KEYED = { ...POST, headers: { ...POST.headers, "idempotency-key": "k" } };

test("A3: the testkit refuses a request's key for another method or path", async (t) => {
  const { server, call, objects, mine } = await servingObjects(t);
  server.on("request", async (_, response) =>
    response.end(`${await objects.open(mine, add, { idempotencyKey: "k" })}`),
  );
  const statuses = [];
  for (const [method, path] of [
    ["POST", "/pay"],
    ["POST", "/pay?again"],
    ["PUT", "/pay"],
    ["POST", "/refund"],
  ]) {
    statuses.push((await call(path as string, { ...KEYED, method }, "{}")).status);
  }
  assert.deepEqual(statuses, [200, 200, 400, 400]);
});

test("A3: a gateway's repeat does not use a live object", async (t) => {
  const { server, call } = await servingObjects(t);
  const kind = new Kind("board", { initial: () => 0 });
  const live = kind.live({ load: () => ({}) });
  await new TestShards(undefined, 1, { kinds: [kind] }).assignAll();
  const used = t.mock.fn(() => "");
  server.on("request", async (_, response) => response.end(await live.use("a", used)));

  const repeated = { ...KEYED, headers: { ...KEYED.headers, "leasehold-repeat": "1" } };
  const statuses = [(await call("/", KEYED, "{}")).status, (await call("/", repeated, "{}")).status];
  assert.deepEqual([statuses, used.mock.callCount()], [[200, 504], 1]);
});
