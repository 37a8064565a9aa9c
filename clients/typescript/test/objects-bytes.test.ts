import assert from "node:assert/strict";
import { test } from "node:test";
import { type EntryOptions, Kind } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { z } from "zod";
import { result, scripted } from "./scripted-runs.js";

const TAG = "$leasehold:bytes";
const BYTES = Uint8Array.of(0, 255, 254, 1);
const PLAIN = { [TAG]: "AA==" };
const ESCAPED = '{"\\u0024leasehold:bytes":"AA=="}';
const Bytes = z.instanceof(Uint8Array);

async function files(parts: EntryOptions = {}) {
  const options = { entries: { parts } };
  const kind = new Kind<unknown>("file", { initial: () => 0, ...options });
  await new TestShards(undefined, 1, { kinds: [kind] }).assignAll();
  return kind;
}

test("J9: bytes cross the wire as tagged Base64, and a Buffer or a view sends only its own", async (t) => {
  const { kind, expect } = await scripted(t);
  const tagged = { [TAG]: "AP/+AQ==" };
  const view = Uint8Array.of(9, ...BYTES, 9).subarray(1, 5);
  const calling = kind.at("a").call("echo", Buffer.from(BYTES), { deep: [view] }, new Uint8Array());
  const { args } = await expect("call", { type: "outcome", outcome: result(tagged) });
  assert.deepEqual(JSON.parse(args), [tagged, { deep: [tagged] }, { [TAG]: "" }]);
  assert.deepEqual([await calling, ((await calling) as Uint8Array).buffer.byteLength], [BYTES, 4]);
});

test("J9: what only resembles a tag stays as it is", async () => {
  const echo = (await files()).method("echo", (_, value: unknown) => value);
  const alike = [TAG, `{"${TAG}":"AA=="}`, { [TAG]: 1 }, { [TAG]: "AA" }, { [TAG]: "a b!" }, { [TAG]: "AA==", b: 1 }];
  const value = [...alike, JSON.parse('{"__proto__":{"a":1}}'), null, BYTES];
  assert.deepEqual(await echo.call("a", value), value);
  assert.deepEqual(await echo.call("a", [{ ...PLAIN, b: undefined }, BYTES, ESCAPED]), [PLAIN, BYTES, ESCAPED]);
});

test("J9: an object with the form of bytes crosses the wire as the same JSON in another spelling", async (t) => {
  const { kind, expect } = await scripted(t);
  const calling = kind.at("a").call("echo", PLAIN);
  const { args } = await expect("call", { type: "outcome", outcome: `{"result":${ESCAPED}}` });
  assert.deepEqual([args, await calling], [`[${ESCAPED}]`, PLAIN]);
});

test("J9: schemas get bytes, and so does each caller of a block with an idempotency key", async () => {
  const kind = await files();
  const unwrap = kind.method("unwrap", { args: [z.object({ data: Bytes })], result: Bytes }, (_, { data }) => data);
  assert.deepEqual(await unwrap.call("a", { data: BYTES }), BYTES);
  for (const value of [BYTES, null])
    assert.deepEqual(await kind.open("a", () => value, { idempotencyKey: "k" }), BYTES);
});

test("J9: a state has no bytes and no tags, other arrays are refused, and limits count the Base64", async () => {
  const kind = await files();
  const set = kind.method("set", (turn, value: unknown) => (turn.state = value));
  await assert.rejects(set.call("a", BYTES), /state is an instance of Uint8Array/);
  await assert.rejects(set.call("a", [new Uint16Array(1)]), /argument 1\[0\] is an instance of Uint16Array/);
  await assert.rejects(set.call("a", new Uint8Array(800_000)), /expected at most 1048576/);
  await kind.open("a", (turn) => (turn.state = { [TAG]: "AA==" }));
  assert.deepEqual(await kind.at("a").read(), { [TAG]: "AA==" });
});

test("M14: an entry with bytes that is put back keeps its unknown fields, also those with bytes", async () => {
  const Old = z.object({ data: Bytes, known: z.unknown(), items: z.array(z.object({ hash: Bytes })) });
  let schema: z.ZodType = z.unknown();
  const kind = await files({ parse: (stored) => schema.parse(stored) });
  const items = [{ hash: BYTES, salt: Uint8Array.of(7) }];
  const stored = { data: BYTES, known: PLAIN, unknown: PLAIN, items, preview: Buffer.from(BYTES) };
  await kind.open("a", (turn) => turn.log("parts").append(stored));
  schema = Old;
  await kind.open("a", async (turn) => {
    const part = (await turn.log("parts").get(1)) as z.infer<typeof Old>;
    turn.log("parts").put(1, { ...part, data: part.data.subarray(3) });
  });
  schema = z.unknown();
  assert.deepEqual(await kind.at("a").log("parts").get(1), { ...stored, data: Uint8Array.of(1), preview: BYTES });
});

test("J9: a task hands bytes, and an object of their form, to its then", async () => {
  const kind = new Kind("job", { initial: () => 0 });
  const keep = kind.method("keep", (turn, value: unknown) => turn.map("results").put("a", value));
  const work = kind.task("work", { then: keep }, async () => [PLAIN, BYTES]);
  const shards = new TestShards(undefined, 1, { kinds: [kind] });
  await shards.assignAll();
  await kind.open("a", (turn) => work.start(turn));
  await shards.advance(0);
  assert.deepEqual(await kind.at("a").map("results").get("a"), [PLAIN, BYTES]);
});
