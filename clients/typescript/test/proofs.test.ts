import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { join, ShardMiddleware, type Shards } from "leasehold";
import { listening } from "./serving.js";
import { recorder, ScriptedHolder } from "./support.js";

interface Vectors {
  member: string;
  keys: string[];
  in_order: { name: string; method: string; target: string; proof: string; is_admitted: boolean }[];
}

const FILE = new URL("../../../../tests/proof-vectors.json", import.meta.url);
const VECTORS: Vectors = JSON.parse(readFileSync(FILE, "utf8"));
const neverJoined = new Promise<Shards<unknown>>(() => {});

test("proofs are judged as in the vectors, and hidden from the application", async (t) => {
  const [holder, { server, call }] = [await new ScriptedHolder().listen(t), await listening(t)];
  const { handler, logger } = recorder();
  new ShardMiddleware(join("m:1", { name: "a", socket: holder.path, handler, logger })).attach(server);
  server.on("request", ({ headers, rawHeaders }, response) => response.end(JSON.stringify([headers, rawHeaders])));
  await holder.answer({ member: VECTORS.member, proof_keys: VECTORS.keys });

  for (const { name, method, target, proof, is_admitted: isAdmitted } of VECTORS.in_order) {
    const headers = { "leasehold-member": VECTORS.member, "leasehold-gateway-proof": proof };
    const { status, body } = await call(target, { method, headers });
    assert.equal(status, isAdmitted ? 200 : 421, name);
    assert.doesNotMatch(body, /gateway-proof/);
  }
});

test("under up, only open paths are served before the executor has joined", async (t) => {
  process.env.LEASEHOLD_JOIN = JSON.stringify({ managers: "m:1", protection_file: "/p" });
  t.after(() => delete process.env.LEASEHOLD_JOIN);
  const { server, call } = await listening(t);
  new ShardMiddleware(neverJoined, { openPaths: ["/metrics"] }).attach(server).on("request", (_, out) => out.end());

  const answers = await Promise.all(["/", "/metrics?a=b", "/metrics/a"].map((path) => call(path)));
  assert.deepEqual(
    answers.map(({ status }) => status),
    [403, 200, 403],
  );
});

test("open paths must be whole paths", () => {
  for (const openPaths of ["/metrics", ["metrics"], ["/static/*"], ["/a?b"], [1]]) {
    assert.throws(() => new ShardMiddleware(neverJoined, { openPaths } as object), /^TypeError: openPaths: /);
  }
});
