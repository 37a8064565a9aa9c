/** A client brings a whole document in its first message, as when a team moves from another server. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Kind } from "leasehold";
import { TestShards } from "leasehold/testkit";

const DOCUMENT = new Uint8Array(4_000_000).map((_, at) => at % 251);

async function bring(t: TestContext, options: { maxMessageBytes?: number }) {
  const kind = new Kind("document", { initial: () => ({}) });
  const editors = kind.live<Uint8Array[]>({
    ...options,
    updates: {
      create: () => [],
      apply: (updates, update) => updates.push(update),
      snapshot: (updates) => Buffer.concat(updates),
      isComplete: () => true,
    },
    message(updates, connection, data) {
      assert(typeof data !== "string");
      updates.push(data);
      connection.live.store(data);
      connection.send("stored");
    },
  });

  const cluster = new TestShards(undefined, 1, { kinds: [kind] });
  t.after(() => cluster.shards.leave());
  await cluster.assignAll();

  const client = cluster.connect(editors, "plan");
  client.send(DOCUMENT);
  return { client, document: kind.at("plan") };
}

test("a client brings a document of 4 MB with the default settings", async (t) => {
  const { client, document } = await bring(t, {});
  assert.equal(await client.receive(), "stored");

  const stored = [];
  for await (const update of document.updates()) stored.push(update);
  assert(Buffer.concat(stored).equals(DOCUMENT));
});

test("a document beyond the limit is refused, and the log names its key", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const { client } = await bring(t, { maxMessageBytes: 1_000_000 });

  assert.equal(await client.closed(), 1009);
  assert.match(warn.mock.calls.flatMap((call) => call.arguments).join(" "), /plan.*1009/s);
});
