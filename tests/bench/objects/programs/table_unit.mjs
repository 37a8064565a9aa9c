// The twin of table_unit.py.

import { join, Kind, ShardMiddleware, Table } from "../../../../clients/typescript/dist/index.js";
import { serverFor } from "./routes.mjs";

const history = new Table("history", { columns: { key: true, n: true } });
const counters = new Kind("counter", { initial: () => 0, inserts: [history] });
counters.table("totals", { key: "key", columns: { n: true } }, (_, count) => ({ n: count }));

const add = counters.method("add", (counter) => {
  counter.state++;
  counter.insert(history, { key: counter.key, n: counter.state });
  return counter.state;
});

const server = serverFor({ add: (key) => add.call(key) });
new ShardMiddleware(await join({ kinds: [counters] })).attach(server);
server.listen(process.env.PORT, process.env.HOST);
