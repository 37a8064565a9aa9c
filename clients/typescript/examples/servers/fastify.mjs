// Stores the body of POST /carts/ID as that cart, with Fastify, and answers once it is stored.
// Run it with: npx shard-manager dev --key 'path:/carts/{key}' -- node fastify.mjs
import { createServer } from "node:http";
import Fastify from "fastify";
import { join, keyFromPath, ShardMiddleware } from "leasehold";

const [host, port] = [process.env.HOST, Number(process.env.PORT)];
const shards = await join();

const carts = shards.objects("cart", { initial: () => ({}) });
const middleware = new ShardMiddleware(shards, { key: keyFromPath("/carts/{key}") });
const app = Fastify({ serverFactory: (handler) => middleware.attach(createServer(handler)) });
app.post("/carts/:id", async (request) => {
  const { key } = middleware.entry(request);
  await carts.open(key, (cart) => {
    cart.state = request.body;
  });
  return { saved: key };
});
await app.listen({ port, host });
await shards.runUntilSignal(app.server);
await app.close();
