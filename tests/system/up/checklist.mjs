// checklist.py, on the TypeScript package.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

const visitors = new Kind("visitor", { initial: () => ({ id: randomUUID(), visits: 0 }), storeInitial: true });
const close = visitors.method("close", { mustExist: true }, (visitor) => visitor.delete());
const shards = await join({ kinds: [visitors], service: "shop", strict: true, shardCount: 16 });

const tls = { cert: readFileSync("certs/unit.pem"), key: readFileSync("certs/unit.key") };
const server = createServer(tls, async (request, response) => {
  const [, route, key] = request.url.split("/");
  if (route === "close") return response.end(JSON.stringify((await close.call(key)) ?? null));
  const visits = await visitors.open(key, (visitor) => ++visitor.state.visits);
  response.end(JSON.stringify({ visits }));
});
new ShardMiddleware(shards).attach(server);
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
