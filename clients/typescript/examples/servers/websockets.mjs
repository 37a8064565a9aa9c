// Stores each message of a WebSocket at /carts/ID as that cart, and answers once it is stored.
// Run it with: npx shard-manager dev --key 'path:/carts/{key}' -- node websockets.mjs
import { createServer } from "node:http";
import { join, keyFromPath, ShardMiddleware } from "leasehold";
import { WebSocketServer } from "ws";

const [host, port] = [process.env.HOST, Number(process.env.PORT)];
const shards = await join();

const server = createServer();
const carts = shards.objects("cart", { initial: () => ({}) });
const middleware = new ShardMiddleware(shards, { key: keyFromPath("/carts/{key}") });
new WebSocketServer({ server: middleware.attach(server) }).on("connection", (socket, request) => {
  const { key } = middleware.entry(request);
  socket.on("message", async (data) => {
    try {
      await carts.open(key, (cart) => {
        cart.state = JSON.parse(data);
      });
      socket.send(JSON.stringify({ saved: key }));
    } catch (error) {
      console.error(error);
      socket.close(1011);
    }
  });
});
await shards.runUntilSignal(server.listen(port, host));
