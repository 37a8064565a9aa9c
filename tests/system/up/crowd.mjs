// crowd.py on the TypeScript package.

import { appendFileSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, Rejected, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

const jobs = new Kind("job", { initial: () => "" });
const then = jobs.method("done", (job) => {
  job.state = "done";
});
const onFailure = jobs.method("failed", (job, { error, message }) => {
  job.state = `${error}: ${message}`;
});
const slow = jobs.method("slow", async (job, ms) => {
  job.log("calls").append(ms);
  await sleep(ms);
});
const end = jobs.method("end", (_, how) => {
  if (how === "rejected") throw new Rejected("as ordered", { code: "ORDERED" });
  if (how === "failed") throw new Error("as ordered");
});
jobs.method("send_ends", (job, how, count) => {
  for (let sent = 0; sent < count; sent++) job.send(end, job.key, how);
});

const note = (change) => appendFileSync(process.env.CROWD_SLOTS, `${Date.now()} ${change}\n`);

async function inSlot(ms, signal) {
  const slot = await shards.quotas.reserve("slots");
  note(1);
  try {
    await slot.guard(() => sleep(ms, null, { signal }));
  } finally {
    note(-1);
    slot.release();
  }
}

async function play(task, steps) {
  const kept = [];
  try {
    for (const [what, ms] of steps) {
      if (what === "sleep") await sleep(ms, null, { signal: task.signal });
      else if (what === "compute") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
      else if (what === "call") await task.call(slow, ms);
      else if (what === "call other") await slow.call("other", ms);
      else if (what === "read other") await jobs.at("other").read();
      else if (what === "slot") await inSlot(ms, task.signal);
      else if (what === "rate") (await shards.quotas.reserve("rate")).release();
      else kept.push(await shards.quotas.reserve(what.replace("keep ", ""), 1, { timeoutMs: ms || undefined }));
    }
  } finally {
    for (const reservation of kept) reservation.release();
  }
}

const define = (name, timeoutMs, limit) => jobs.task(name, { tries: 1, timeoutMs, limit, then, onFailure }, play);
const tasks = {
  wide: define("wide", 3000, 256),
  narrow: define("narrow", 3000, 3),
  long: define("long", 300_000, 256),
};
const order = jobs.method("order", (job, task, steps) => tasks[task].start(job, steps));

const shards = await join({ kinds: [jobs] });
const server = createServer(async (request, response) => {
  if (request.url === "/order") await order.call(...(await json(request)));
  response.end();
});
new ShardMiddleware(shards).attach(server);
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
