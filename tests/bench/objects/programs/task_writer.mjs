// The twin of task_writer.py.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { app, serve } from "./serving.mjs";

const ITEM = "0123456789".repeat(10);

const jobs = new Kind("job", { initial: () => ({}) });
const written = {};

const append = jobs.method("append", (job, item) => void job.log("items").append(item));
const write = jobs.task("write", { output: true }, async (task, way, seconds) => {
  let count = 0;
  for (const end = performance.now() + seconds * 1000; performance.now() < end; count++) {
    await (way === "emit" ? task.emit(ITEM) : task.call(append, ITEM));
  }
  written[task.key] = count;
});
const start = jobs.method("start", (job, way, seconds) => void write.with({ name: "items" }).start(job, way, seconds));

const tick = jobs.task("tick", { output: true }, async (task, count, rate) => {
  const began = performance.now();
  for (let number = 0; number < count; number++) {
    await sleep(Math.max(0, began + (number * 1000) / rate - performance.now()));
    await task.emit([number, performance.now()]);
  }
});
const startTicks = jobs.method("start_ticks", (job, count, rate) => tick.start(job, count, rate));

async function stream(key, count, rate) {
  const id = await startTicks.call(key, count, rate);
  const delays = [];
  for await (const event of tick.output(key, { id })) {
    if (event.type !== "item") continue;
    const [number, emitted] = event.value;
    assert.equal(number, delays.length, "not once and in order");
    delays.push(performance.now() - emitted);
  }
  return delays;
}

async function stored(key, way) {
  if (way === "call") return (await jobs.at(key).log("items").page({ reverse: true, limit: 1 }))[0][0];
  let count = 0;
  for await (const { value } of write.output(key, { name: "items" })) if (value === ITEM) count++;
  return count;
}

const [port, store, managers] = process.argv.slice(2);
const shards = await join(managers, { address: `127.0.0.1:${port}`, store, kinds: [jobs] });
new ShardMiddleware(shards).attach(app.server);

app.post("/start/:key/:way/:seconds", ({ params: { key, way, seconds } }) => start.call(key, way, Number(seconds)));
app.get("/counts/:key/:way", async ({ params: { key, way } }) => [written[key], await stored(key, way)]);
app.post("/stream/:key/:count/:rate", ({ params: { key, count, rate } }) => stream(key, Number(count), Number(rate)));
app.get("/held", async () => shards.held().length);
await serve(port);
