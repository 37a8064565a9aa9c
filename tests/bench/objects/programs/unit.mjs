// The twin of unit.py.

import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { serverFor } from "./routes.mjs";

const counters = new Kind("counter", { initial: () => 0 });
const add = counters.method("add", (counter) => ++counter.state);
const send = counters.method("send", (counter) => {
  counter.send(add, `to-${counter.key}`);
  return ++counter.state;
});
const slow = counters.method("slow", async (counter) => {
  await sleep(200);
  return ++counter.state;
});

const server = serverFor({
  add: (key) => add.call(key),
  send: (key) => send.call(key),
  slow: (key) => slow.call(key),
  read: (key) => counters.at(key).readCached(),
});
new ShardMiddleware(await join({ kinds: [counters] })).attach(server);
server.listen(process.env.PORT, process.env.HOST);
