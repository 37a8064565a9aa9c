// The application of run.py: live rooms that count their edits, and tell each socket the count.

import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

const { WebSocketServer } = createRequire(new URL("../../../clients/typescript/", import.meta.url))("ws");

const kind = new Kind("room", { initial: () => ({ count: 0 }) });
const rooms = kind.live({
  load: (turn) => ({ ...turn.state }),
  save(turn, room) {
    turn.state = { ...room };
  },
  connect(room, connection) {
    connection.send(`${room.count} edits`);
  },
  message(room, { live }) {
    room.count += 1;
    live.changed();
    live.broadcast(`${room.count} edits`);
  },
});

const shards = await join({ kinds: [kind] });
const server = createServer((_, response) => response.writeHead(404).end());
new ShardMiddleware(shards).attach(server);
const sockets = new WebSocketServer({ server });
sockets.on("connection", (socket, request) => rooms.accept(request.url.slice("/rooms/".length), socket));

server.listen(process.env.PORT, process.env.HOST);
await shards.runUntilSignal(server);
