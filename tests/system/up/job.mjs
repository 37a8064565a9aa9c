// job.py on the TypeScript package.

import { createServer } from "node:http";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

const jobs = new Kind("job", { initial: () => false }); // whether it has been started

const tick = jobs.method("tick", (job) => {
  const due = (job.due ?? job.now()).getTime();
  console.log(`the report for ${due / 1000}`);
  job.schedule({ at: new Date(due + 5000), name: "tick" }, tick, job.key);
});

const start = jobs.method("start", (job) => {
  if (job.state) return;
  job.state = true;
  job.schedule({ at: job.now(), name: "tick" }, tick, job.key);
});

function startJob() {
  start.call("report").catch((error) => {
    console.error("cannot start the job yet:", error);
    setTimeout(startJob, 5000).unref();
  });
}

const shards = await join({ kinds: [jobs] });

const { APP_LOADS_S, APP_AWAITS_CALL_S } = process.env;
if (APP_LOADS_S) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, APP_LOADS_S * 1000);
if (APP_AWAITS_CALL_S) await start.with({ timeoutMs: APP_AWAITS_CALL_S * 1000 }).call("report");
const server = new ShardMiddleware(shards).attach(createServer((_, response) => response.end()));

startJob();
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
