// The twin of service.py.

import { join, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { app, serve } from "./serving.mjs";

const CACHE_OBJECTS = 10_000;
const FILLERS = 512;

const [port, store, managers] = process.argv.slice(2);
const began = {};
const add = (key) => counters.open(key, (counter) => ({ n: ++counter.state.n }));

async function onAlarm(key) {
  began[key] ??= Date.now();
  await add(key);
}

const shards = await join(managers, { address: `127.0.0.1:${port}`, store, cacheObjects: CACHE_OBJECTS });
const counters = shards.objects("counter", { initial: () => ({ n: 0 }), onAlarm });
new ShardMiddleware(shards).attach(app.server);

app.post("/counters/:key", ({ params }) => add(params.key));
app.get("/counters/:key", ({ params }) => counters.read(params.key));
app.post("/fill/:first/:end", async ({ params }) => {
  let next = Number(params.first);
  async function work() {
    while (next < Number(params.end)) await add(String(next++));
  }
  await Promise.all(Array.from({ length: FILLERS }, work));
  return null;
});
app.get("/alarms", async () => began);
app.get("/held", async () => shards.held().length);
await serve(port);
