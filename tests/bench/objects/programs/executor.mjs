// The twin of executor.py. For the comparison with workerd, POST /rooms/KEY calls `say` with the body.

import { join, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { append, counters, increment, kinds, say } from "./kinds.mjs";
import { app, serve } from "./serving.mjs";

const [port, store, managers] = process.argv.slice(2);
const shards = await join(managers, { address: `127.0.0.1:${port}`, store, kinds });
new ShardMiddleware(shards).attach(app.server);

app.post("/counters/:key", async ({ params }) => ({ n: await increment.call(params.key) }));
app.post("/routes/:key", ({ params, headers }) =>
  counters.open(params.key, (counter) => ({ n: ++counter.state.n }), { idempotencyKey: headers["idempotency-key"] }),
);
app.post("/rooms/:key", async ({ params, body }) => ({ n: await say.call(params.key, body) }));
app.post("/append/:key/:calls/:lines", async ({ params }) => {
  const began = performance.now();
  for (let at = 0; at < Number(params.calls); at++) await append.call(params.key, Number(params.lines));
  return performance.now() - began;
});
app.get("/held", async () => shards.held().length);
await serve(port);
