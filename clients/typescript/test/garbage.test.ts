import assert from "node:assert/strict";
import type { ServerResponse } from "node:http";
import { test } from "node:test";
import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { serving } from "./serving.js";

const [ROUNDS, TOGETHER, BYTES_EACH] = [40, 8, 100 * 1024];

setFlagsFromString("--expose-gc");
const collect = runInNewContext("gc");

test("finished requests do not survive a minor garbage collection", async (t) => {
  const { server, call } = await serving(t);
  const waiting: ServerResponse[] = [];
  server.on("request", (_, response) => {
    if (waiting.push(response) < TOGETHER) return;
    for (const it of waiting.splice(0)) Object.assign(it, { ballast: new Array(BYTES_EACH / 8).fill(0) }).end();
  });
  // Two full collections make the server long-lived.
  collect();
  collect();
  const survivors = [];
  for (let round = 0; round < ROUNDS; round++) {
    collect({ type: "minor" });
    const before = getHeapStatistics().used_heap_size;
    await Promise.all(Array.from({ length: TOGETHER }, () => call("/")));
    collect({ type: "minor" });
    survivors.push(Math.round((getHeapStatistics().used_heap_size - before) / BYTES_EACH));
  }
  assert.ok(survivors.filter((count) => count >= TOGETHER / 2).length < ROUNDS / 2, `in each round: ${survivors}`);
});
