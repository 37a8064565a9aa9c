// The twin of task_runner.py.

import { once } from "node:events";
import { join, Kind, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { app, serve } from "./serving.mjs";

const CALLERS = 64;

const jobs = new Kind("job", { initial: () => ({}) });
const runs = {};
const begun = {};

function count(work) {
  runs[work] = (runs[work] ?? 0) + 1;
}

const message = jobs.method("message", () => count("message"));
const tasks = {
  task: jobs.task("empty", async () => count("task")),
  endless: jobs.task("endless", { limit: 10_000 }, async (task) => {
    count("endless");
    await once(task.signal, "abort");
  }),
  timed: jobs.task("timed", async (task) => {
    // Date.now() rounds down.
    begun[task.key] = Date.now() + 1;
    count("timed");
  }),
};

const start = jobs.method("start", (job, work) => {
  if (work === "timed") job.log("started").append(0);
  if (work === "message") job.send(message, `to-${job.key}`);
  else tasks[work].start(job);
});

const [port, store, managers] = process.argv.slice(2);
const shards = await join(managers, { address: `127.0.0.1:${port}`, store, kinds: [jobs] });
new ShardMiddleware(shards).attach(app.server);

app.post("/start/:work/:first/:end", async ({ params: { work, first, end } }) => {
  let number = Number(first);
  async function caller() {
    while (number < Number(end)) await start.call(`${work}-${number++}`, work);
  }
  await Promise.all(Array.from({ length: Math.min(CALLERS, Number(end) - number) }, caller));
  return null;
});
app.get("/runs", async () => runs);
app.get("/begun", async () => begun);
app.get("/held", async () => shards.held().length);
await serve(port);
