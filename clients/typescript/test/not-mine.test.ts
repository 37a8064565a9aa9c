import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, get, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { NotMine } from "leasehold";
import { kit, recorder, ScriptedHolder } from "./support.js";

async function refusal(call: Promise<unknown>): Promise<NotMine> {
  const error = await call.catch((error) => error);
  assert.ok(error instanceof NotMine);
  return error;
}

test("a request, an upgrade and a fetch handler get the same redirect", async (t) => {
  const { cluster, shards } = kit();
  await cluster.assign(0);
  await cluster.revoke(0);
  const error = await refusal(shards.acquire("a"));
  const server = createServer((_, response) => error.respond(response));
  server.on("upgrade", (_, socket) => error.refuseUpgrade(socket));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const ask = async (headers: Record<string, string>): Promise<Response> => {
    const { port } = server.address() as AddressInfo;
    const answer: IncomingMessage = (await once(get({ host: "127.0.0.1", port, headers }), "response"))[0];
    const init = { status: answer.statusCode, headers: answer.headers as Record<string, string> };
    return new Response(await text(answer), init);
  };
  const upgrade = { connection: "upgrade", upgrade: "websocket" };
  for (const response of [await ask({}), await ask(upgrade), error.toResponse()]) {
    const names = ["content-type", "leasehold-shard", "leasehold-owner", "leasehold-epoch", "retry-after"];
    const headers = names.map((name) => response.headers.get(name));
    assert.deepEqual(headers, ["application/problem+json", "0", "other other.invalid:1", "2", null]);
    const { status, reason, title, address, owner_id, revision } = JSON.parse(await response.text());
    assert.deepEqual([response.status, status, reason, title], [421, 421, "WRONG_OWNER", "wrong owner"]);
    assert.deepEqual([address, typeof owner_id, typeof revision], ["other.invalid:1", "string", "string"]);
  }
});

test("a shard without an owner is worth a retry, and one that does not exist is not", async () => {
  const { shards } = kit();
  const unassigned = await refusal(shards.acquire("a"));
  assert.deepEqual([unassigned.status, unassigned.headers["retry-after"]], [503, "1"]);
  assert.equal(JSON.parse(unassigned.body).retry_after_ms, 50);
  const invalid = await refusal(shards.enterShard(1, () => {}));
  assert.deepEqual([invalid.status, invalid.reason, invalid.headers["retry-after"]], [400, "INVALID_FIELD", undefined]);
});

test("a redirect has the body that the Rust library sends", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  const shards = await holder.join({ handler: recorder().handler });
  const detail = "shard 0 is owned by b at epoch 7; send the call to b:1";
  const type = "https://github.com/leasehold/leasehold/blob/main/docs/reference/errors.md#wrong_owner";
  const problem = { type, title: "wrong owner", status: 421, detail, reason: "WRONG_OWNER" };
  let to = 0;
  for (const [id, revision] of [["c0de", 0], []]) {
    const refused = refusal(shards.acquire("a"));
    to = (await holder.line("locate", ({ line }) => line > to)).line;
    const owner = { id, name: "b", address: "b:1", epoch: 7 };
    holder.send({ type: "location", to, reason: "WRONG_OWNER", message: detail, owner, revision });
    const details = { shard: "0", owner: "b", address: "b:1", ...(id && { owner_id: "c0de", revision: "0" }) };
    assert.deepEqual(JSON.parse((await refused).body), { ...problem, ...details });
  }
});
