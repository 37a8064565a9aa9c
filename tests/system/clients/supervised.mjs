// A service that joins first and opens its port afterwards. It is the twin of supervised.py, which describes it.

import { appendFileSync, existsSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { join } from "../../../clients/typescript/dist/index.js";

const plan = JSON.parse(process.env.PLAN);
const port = plan.ports[process.env.NODE_APP_INSTANCE ?? 0];

function log(event, { shard, epoch }) {
  const at = Number(process.hrtime.bigint()) / 1e9;
  const line = { event, at, host: String(port), pid: process.pid, shard, epoch: Number(epoch) };
  appendFileSync("journal", `${JSON.stringify(line)}\n`);
}

const handler = {
  async onAssigned(lease) {
    log("assigned", lease);
    while (existsSync("block-loads")) await sleep(20);
    log("loaded", lease);
  },
  async onRevoked(lease) {
    log("revoked", lease);
    while (existsSync("block-flushes")) await sleep(20);
    log("flushed", lease);
  },
  onLost: (lease) => log("lost", lease),
};
const options = { address: `${plan.host}:${port}`, name: plan.name, graceMs: 600_000, handler };
const shards = await join(plan.managers, options);
await shards.runUntilSignal(createServer((_, response) => response.end(String(process.pid))).listen(port, "127.0.0.1"));
