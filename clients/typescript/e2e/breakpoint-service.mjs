// A service whose turn stands still, as at a breakpoint, for the milliseconds in `?pause=`.
import { createServer } from "node:http";
import { join, keyFromPath, ShardMiddleware } from "leasehold";

const handler = {
  onAssigned: (lease) => lease.spawn(() => new Promise((ended) => lease.ending.addEventListener("abort", ended))),
  onLost: (lease, why) => console.log(`lost ${lease}: ${why}`),
};
const shards = await join({ handler, stallTimeoutMs: 1000 });
const counts = shards.objects("count", { initial: () => 0 });
const keyOf = keyFromPath("/{key}");
const server = createServer(async (request, response) => {
  const key = keyOf(request);
  const pauseMs = Number(new URL(request.url, "http://any").searchParams.get("pause"));
  const result = await counts.open(key, (turn) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, pauseMs);
    const leases = shards.held().filter((lease) => lease.validForMs > 0);
    return { count: ++turn.state, pid: process.pid, leases: leases.map(String) };
  });
  response.end(JSON.stringify(result));
});
new ShardMiddleware(shards).attach(server);
await shards.runUntilSignal(server.listen(process.env.PORT, process.env.HOST));
