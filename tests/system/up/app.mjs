// `GET /visits/NAME?sleep_ms=N` of app.py, on the TypeScript package. It waits in the turn, and does not block.
// It also has `GET /calls/NAME` and `GET /hang/HOW`. With APP_WORKERS it forks so many workers.

import cluster from "node:cluster";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

if (process.env.APP_WORKERS && cluster.isPrimary) {
  await Promise.all(Array.from({ length: Number(process.env.APP_WORKERS) }, () => once(cluster.fork(), "exit")));
  process.exit();
}

const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3_600_000);
const visits = new Kind("visits", { initial: () => 0, onAlarm: block });
const hang = visits.method("hang", block);
const add = visits.method("add", (turn) => ++turn.state);
const shards = await join({ kinds: [visits] });

const server = createServer(async (request, response) => {
  const { pathname, searchParams } = new URL(request.url, "http://localhost");
  const key = pathname.startsWith("/hang/") ? "poison" : pathname.split("/").at(-1);
  if (pathname.startsWith("/calls/")) return response.end(JSON.stringify({ visits: await add.call(key) }));
  const count = await visits.open(key, async (turn) => {
    if (pathname === "/hang/now") block();
    if (pathname === "/hang/message") turn.send(hang, key);
    if (pathname === "/hang/alarm") turn.alarm = turn.now();
    await sleep(Number(searchParams.get("sleep_ms")));
    return ++turn.state;
  });
  response.end(JSON.stringify({ visits: count }));
});
new ShardMiddleware(shards, { openPaths: ["/visits/open"] }).attach(server);
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
