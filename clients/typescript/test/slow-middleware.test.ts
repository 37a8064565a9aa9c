/** Routes behind middleware that takes its time, or that loses the async context. */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { once } from "node:events";
import { test } from "node:test";
import { FRAMEWORKS, POST, STEPPED_FRAMEWORKS } from "./frameworks.js";
import { assertFailed, assertRefused, assertUnknown, FLUSHED, serving, turns } from "./serving.js";
import { gate, until } from "./support.js";

for (const [name, mount] of Object.entries(STEPPED_FRAMEWORKS)) {
  for (const end of ["the flush", "a loss", "a pause past the lease"] as const) {
    test(`${name}: a route behind slow middleware does not begin after ${end}`, async (t) => {
      const { server, call, cluster, path, events } = await serving(t, end === "the flush" ? { graceMs: 2000 } : {});
      const { opened, open } = gate();
      let isWaiting = false;
      const slow = (next: () => void): void => {
        isWaiting = true;
        void opened.then(next);
      };
      await mount(server, slow, async () => events.push("route"));
      const answer = call(path, POST, "{}");
      await until(() => isWaiting);
      if (end === "the flush") await cluster.revoke(0);
      else if (end === "a loss") await cluster.lose(0);
      else cluster.freeze();
      open();
      assertUnknown(await answer);
      await turns();
      assert.ok(!events.includes("route"), events.join());
    });
  }

  test(`${name}: a route whose caller left during its upload does not begin after the flush`, async (t) => {
    const { server, sockets, begin, cluster, path, events } = await serving(t);
    const { opened, open } = gate();
    await mount(
      server,
      (next) => void opened.then(next),
      async () => events.push("route"),
    );
    const { request, head } = begin(path, { method: "POST", headers: { "content-type": "text/plain" } });
    await once(server, "request");
    request.destroy();
    await assert.rejects(head);
    await until(() => sockets[0]?.closed);
    await cluster.revoke(0);
    open();
    await turns();
    assert.deepEqual(events, [FLUSHED]);
  });

  for (const context of ["no context", "the context of another request"]) {
    test(`${name}: behind a callback in ${context}, a request that has entered is not refused`, async (t) => {
      const { server, call, shards, mine, theirs } = await serving(t);
      let connection = context === "no context" ? new AsyncResource("connection") : undefined;
      let keys: string[] = [];
      const viaConnection = (next: () => void): void => {
        connection ??= new AsyncResource("connection");
        setImmediate(() => connection?.runInAsyncScope(next));
      };
      await mount(server, viaConnection, async () => {
        for (const key of keys) await shards.enter(key, () => {});
        return {};
      });
      assert.equal((await call("/", POST, "{}")).status, 200);
      keys = [mine, theirs];
      assertFailed(await call("/", POST, "{}"));
      keys = [theirs];
      const { status, headers } = await call("/", POST, "{}");
      assert.deepEqual([status, headers["leasehold-shard"]], [421, "1"]);
    });
  }
}

test("an entry without a context counts for a request that is refused that shard later", async (t) => {
  const { server, call, cluster, shards, mine } = await serving(t);
  const connection = new AsyncResource("connection");
  server.on("request", async () => {
    await connection.runInAsyncScope(() => shards.enter(mine, () => {}));
    await cluster.revoke(0);
    await shards.acquire(mine);
  });
  assertFailed(await call("/"));
});

test("what other requests and a lease's tasks enter meanwhile does not turn a refusal into a failure", async (t) => {
  const { server, call, cluster, shards, lease, mine, path, events } = await serving(t);
  const { opened, open } = gate();
  await FRAMEWORKS["Express 5"]?.(server, async (_, body) => {
    if ((body as unknown[]).length === 0) return [];
    events.push("waiting");
    return opened.then(() => shards.acquire(mine));
  });
  const refused = call("/", POST, "[1]");
  await until(() => events.length);
  lease.spawn(() => shards.enter(mine, () => {}));
  assert.equal((await call(path, POST, "[]")).status, 200);
  await cluster.revoke(0);
  open();
  assertRefused(await refused, "WRONG_OWNER", "0");
});
