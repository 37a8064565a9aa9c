import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { FRAMEWORKS, POST } from "./frameworks.js";
import { assertFailed, assertRefused, assertUnknown, FLUSHED, read, serving, turns } from "./serving.js";
import { gate, until } from "./support.js";

const UPLOAD = { ...POST, headers: { ...POST.headers, expect: "100-continue" } };

for (const [name, mount] of Object.entries(FRAMEWORKS)) {
  test(`${name}: an upload is refused before 100 Continue, or finishes through a hand-over`, async (t) => {
    const { server, begin, cluster, shards, middleware, lease, path, theirs } = await serving(t);
    await mount(server, (request, body) => shards.enter(middleware.entry(request).key, ({ state }) => [state, body]));
    const refused = begin(`/?key=${theirs}`, UPLOAD);
    refused.request.on("continue", () => assert.fail("the body was asked for"));
    assertRefused(await read(refused.head), "WRONG_OWNER", "1");

    const { request, head } = begin(path, UPLOAD);
    await once(request, "continue");
    const moved = cluster.revoke(0);
    request.end("[7]");
    const { body, headers } = await read(head);
    assert.deepEqual([body, headers["leasehold-member"]], ['["state 0@1",[7]]', lease.writer]);
    assert.equal(await moved, "HANDED_OVER");
  });

  test(`${name}: NotMine is a refusal before anything was entered, and a logged 500 after`, async (t) => {
    const { server, call, shards, path, mine, theirs, logs } = await serving(t);
    await mount(server, async (_, keys) => {
      for (const key of keys as string[]) await shards.enter(key, () => {});
    });
    assertFailed(await call(path, POST, JSON.stringify([theirs])));
    assertFailed(await call("/", POST, JSON.stringify([mine, theirs])));
    assertRefused(await call("/", POST, JSON.stringify([theirs])), "WRONG_OWNER", "1");
    assert.equal(logs.length, 2);
  });

  test(`${name}: a request without the key that its endpoint needs gets 400`, async (t) => {
    const { server, call, middleware } = await serving(t);
    await mount(server, async (request) => middleware.entry(request).key);
    assert.equal((await call("/", POST, "{}")).status, 400);
  });

  test(`${name}: a stalled upload is cut, and the shard is flushed`, async (t) => {
    const { server, begin, cluster, path, events } = await serving(t);
    await mount(server, async () => events.push("endpoint"));
    const { request, head } = begin(path, UPLOAD);
    await once(request, "continue");
    request.write("{}");
    await cluster.revoke(0);
    request.end();
    assertUnknown(await read(head));
    await turns();
    assert.deepEqual(events, [FLUSHED]);
  });

  test(`${name}: an endpoint does not begin when its body ends after the lease`, async (t) => {
    const { server, begin, cluster, path, events } = await serving(t);
    await mount(server, async () => events.push("endpoint"));
    const { request, head } = begin(path, UPLOAD);
    await once(request, "continue");
    request.write("{}");
    await turns();
    cluster.freeze();
    request.end();
    assertUnknown(await read(head));
    await turns();
    assert.deepEqual(events, ["lost 0@1 LEASE_ENDED"]);
  });

  test(`${name}: a success after the lease is withheld, even before a timer has run`, async (t) => {
    const { server, call, cluster, path } = await serving(t);
    await mount(server, async () => [cluster.freeze()]);
    assertUnknown(await call(path, POST, "{}"));
  });

  test(`${name}: an endpoint that answers after it was cut does no harm`, async (t) => {
    const { server, call, cluster, path, logs } = await serving(t);
    const { opened, open } = gate();
    await mount(server, () => Promise.all([cluster.lose(0), opened]));
    assertUnknown(await call(path, POST, "{}"));
    open();
    await turns();
    assert.deepEqual(logs, []);
  });

  test(`${name}: the flush waits for an endpoint whose caller has gone`, async (t) => {
    const { server, sockets, begin, cluster, path, events } = await serving(t);
    const { opened, open } = gate();
    await mount(server, async () => [events.push("began"), await opened, events.push("saved")]);
    const { request, head } = begin(path, POST);
    request.end("{}");
    await until(() => events.length);
    request.destroy();
    await assert.rejects(head);
    await until(() => sockets[0]?.closed);
    await Promise.all([cluster.revoke(0), turns().then(open)]);
    assert.deepEqual(events, ["began", "saved", FLUSHED]);
  });
}
