// The twin of computing.py.

import { join, Kind, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { app, spendCpu } from "./serving.mjs";

const counters = new Kind("counter", { initial: () => 0 });
const compute = counters.method("compute", (counter) => {
  spendCpu();
  return ++counter.state;
});
const waiting = [];

app.post("/any/:key/compute", ({ params }) => compute.with({ timeoutMs: 1500 }).call(params.key));
app.post("/keyed/:key/gather", ({ query }, reply) => {
  waiting.push(reply);
  if (waiting.length < Number(query.count)) return;

  const nowMs = Date.now();
  for (const it of waiting.splice(0)) it.header("Connection", "close").send(nowMs);
});

// nginx sends the polls straight to this port.
const openPaths = Array.from({ length: 4000 }, (_, number) => `/keyed/k${number}/gather`);
new ShardMiddleware(await join({ kinds: [counters] }), { openPaths }).attach(app.server);
await app.listen({ port: Number(process.env.PORT), host: process.env.HOST });
