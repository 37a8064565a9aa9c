/**
 * A chat room as an object. Each connection gets the room's last messages as a JSON list, now and after each change.
 * When the room moves, its connections close with 1012, and clients connect again.
 *
 * Usage: `shard-manager dev --key 'path:/rooms/{key}' -- node room.js`. Then open a WebSocket to `/rooms/lobby` and send
 * text. A message is stored once you see it in the list.
 * Without `up` or `dev`: `room MANAGERS ADDRESS STORE`.
 */

import { createServer } from "node:http";
import { join, keyFromPath, ShardMiddleware } from "leasehold";
import { WebSocketServer } from "ws";

const MAX_MESSAGES = 100;
const MAX_MESSAGE_BYTES = 4096;

const args = process.argv.slice(2);
if (args.length !== 0 && args.length !== 3) {
  console.error("usage: room [MANAGERS ADDRESS STORE]");
  process.exit(1);
}
const [managers = null, address, store] = args;
const shards = await join(managers, { address, store, service: "room" });
const rooms = shards.objects<string[]>("room", { initial: () => [] });

const roomOf = keyFromPath("/rooms/{key}");
const server = createServer((_, response) => response.writeHead(426, { upgrade: "websocket" }).end());
new ShardMiddleware(shards, { key: roomOf }).attach(server);

new WebSocketServer({ server, maxPayload: MAX_MESSAGE_BYTES }).on("connection", async (socket, request) => {
  const fail = (error: unknown): void => {
    console.error(`a connection failed: ${error}`);
    socket.close(1011);
  };
  const closed = new AbortController();
  socket.on("error", fail).on("close", () => closed.abort());
  const key = roomOf(request);
  if (!key) return socket.close(1008, "expected /rooms/NAME");

  // The middleware lets this turn finish before the room moves, and closes the connection if it fails.
  socket.on("message", (text) =>
    rooms.open(key, (room) => {
      room.state = [...room.state, String(text)].slice(-MAX_MESSAGES);
    }),
  );
  try {
    for await (const messages of rooms.watch(key, { signal: closed.signal })) {
      // Waiting makes a slow client skip states instead of filling memory.
      await new Promise((sent) => socket.send(JSON.stringify(messages), sent));
    }
  } catch (error) {
    fail(error);
  }
});

// Listen at the given address, or else where `up` or `dev` says.
const [, host = process.env.HOST, port = process.env.PORT] = address?.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
await shards.runUntilSignal(server.listen(Number(port), host));
