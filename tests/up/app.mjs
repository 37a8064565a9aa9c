// `GET /visits/NAME?sleep_ms=N` of app.py, on the TypeScript package. It waits in the turn, and does not block.

import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { join, ShardMiddleware } from "../../clients/typescript/dist/index.js";

const shards = await join();
const visits = shards.objects("visits", { initial: () => 0 });

const server = createServer(async (request, response) => {
  const { pathname, searchParams } = new URL(request.url, "http://localhost");
  const count = await visits.open(pathname.split("/").at(-1), async (turn) => {
    await sleep(Number(searchParams.get("sleep_ms")));
    return ++turn.state;
  });
  response.end(JSON.stringify({ visits: count }));
});
new ShardMiddleware(shards).attach(server);
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
