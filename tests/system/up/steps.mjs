// steps.py on the TypeScript package.

import { createServer } from "node:http";
import { join, Kind, Rejected, ShardMiddleware } from "../../../clients/typescript/dist/index.js";
import { WebSocketServer } from "../../../clients/typescript/node_modules/ws/wrapper.mjs";

const rooms = new Kind("room", {
  initial: () => ({}),
  onAlarm: (key) =>
    rooms.open(key, (room) => {
      room.state.text = "alarmed";
    }),
});

const live = rooms.live({
  load(room) {
    if (room.key === "locked") throw new Rejected("as ordered");
    return { text: "" };
  },

  save(room, model) {
    if (model.text === "unsavable") throw new Error("the save fails as ordered");
    room.state.text = model.text;
  },

  connect: (_, connection) => connection.send("welcome"),

  message(model, connection, data) {
    if (data === "fail") throw new Error("the message fails as ordered");
    model.text = data;
    connection.live.changed();
    connection.send(data);
  },
});

function block(room, how) {
  if (how === "refuse") throw Object.assign(new Error("as ordered"), { status: 404 });
  if (how === "fail") throw new Error("the block fails as ordered");
  if (how === "alarm") room.alarm = room.now();
}

const shards = await join({ kinds: [rooms] });
const server = createServer(async ({ url }, response) => {
  const [, , key, how] = url.split("/");
  try {
    await rooms.open(key, (room) => block(room, how));
    response.end("null");
  } catch (error) {
    response.writeHead(error.status ?? 500).end();
  }
});
new ShardMiddleware(shards).attach(server);
new WebSocketServer({ server }).on("connection", (socket, { url }) => live.accept(url.split("/").at(-1), socket));
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
