// Stores the body of POST /carts/ID as that cart, with Hono, and answers once it is stored.
// Run it with: npx shard-manager dev --key 'path:/carts/{key}' -- node hono.mjs
import { createServer } from "node:http";
import { getRequestListener } from "@hono/node-server";
import { Hono } from "hono";
import { join, keyFromPath, ShardMiddleware } from "leasehold";

const [host, port] = [process.env.HOST, Number(process.env.PORT)];
const shards = await join();

const carts = shards.objects("cart", { initial: () => ({}) });
const middleware = new ShardMiddleware(shards, { key: keyFromPath("/carts/{key}") });
const app = new Hono().post("/carts/:id", async (c) => {
  const body = await c.req.json();
  const { key } = middleware.entry(c.env.incoming);
  await carts.open(key, (cart) => {
    cart.state = body;
  });
  return c.json({ saved: key });
});
const server = createServer(getRequestListener(app.fetch));
await shards.runUntilSignal(middleware.attach(server).listen(port, host));
