import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Fenced } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { sleepAwareClock } from "#internal/core/clock";
import { decode, encode } from "#internal/core/wire";
import { recorder } from "./support.js";

test("keys have the shards of the published vectors, also those that are not ASCII", () => {
  const file = readFileSync(new URL("../../../../docs/ownership/hash-vectors.json", import.meta.url), "utf8");
  const vectors: { key: string; shards: Record<string, number> }[] = JSON.parse(file).vectors;
  assert.ok(vectors.some(({ key }) => Buffer.byteLength(key) > key.length));
  for (const { key, shards } of vectors) {
    for (const [count, shard] of Object.entries(shards)) {
      assert.equal(new TestShards(recorder().handler, Number(count)).shards.shardOf(key), shard, `${key} of ${count}`);
    }
  }
});

test("the clock counts sleep, ignores a wall clock that is set, and reads the uptime only then", () => {
  const time = { steady: 10, wall: 5000, boot: 700, readings: 0 };
  const uptime = (): number => {
    time.readings++;
    return time.boot;
  };
  const clock = sleepAwareClock(
    () => time.steady,
    () => time.wall,
    uptime,
  );
  const pass = (steady: number, wall: number, boot: number): [number, number] => {
    const before = clock();
    Object.assign(time, { steady: time.steady + steady, wall: time.wall + wall, boot: time.boot + boot, readings: 0 });
    return [clock() - before, time.readings];
  };
  assert.deepEqual(pass(100, 100, 100), [100, 0]);
  assert.deepEqual(pass(1, 60_001, 60_001), [60_001, 1]);
  assert.deepEqual(pass(1, 3_600_000, 1), [1, 1]);
  assert.deepEqual(pass(1, -3_600_000, -9), [1, 1], "a coarse uptime must not turn the clock back");
  assert.deepEqual(pass(100, 100, 110), [100, 0]);
});

test("long integers cross the wire exactly, and digits in strings stay as they are", () => {
  const line = String.raw`{"type":"x","a":9223372036854775807,"b":"\"9007199254740993\\","c":0.12345678901234567,"d":7}`;
  const expected = { type: "x", a: "9223372036854775807", b: '"9007199254740993\\', c: 0.12345678901234566, d: 7 };
  assert.deepEqual(decode(line), expected);
  assert.equal(encode({ a: { 3: 2n ** 53n + 1n }, b: undefined, c: "\ud800" }), '{"a":{"3":9007199254740993},"c":"�"}');
});

test("an epoch that may have been rounded is refused", () => {
  for (const wrong of [2 ** 53, 1.5, -1, "", "0x10", 2n ** 63n]) assert.throws(() => new Fenced(wrong), RangeError);
  assert.equal(new Fenced("9007199254740993").recorded, 9007199254740993n);
});
