// app.py on the TypeScript package.

import { createServer } from "node:http";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";
import { WebSocketServer } from "../../../clients/typescript/node_modules/ws/wrapper.mjs";
import * as boards from "./board_kinds.mjs";

const STORE_TIMEOUT_MS = 2000;
const { HOST, PORT, SAVE_DELAY_S, UNIT } = process.env;

const news = ({ instance, entries }, after) => JSON.stringify({ instance, after, entries: entries.slice(after) });

const rooms = new Kind("room", { initial: () => ({}) });
const live = rooms.live({
  saveDelayMs: SAVE_DELAY_S ? 1000 * Number(SAVE_DELAY_S) : undefined,

  async load(room) {
    const beganMs = Date.now();
    const entries = (await room.log("edits").all()).map(([, entry]) => entry);
    return { instance: `${UNIT}@${beganMs}+${entries.length}`, entries, saved: entries.length };
  },

  save(room, model) {
    for (const entry of model.entries.slice(model.saved)) room.log("edits").append(entry);
    model.saved = model.entries.length;
  },

  connect: (model, connection) => connection.send(news(model, 0)),

  message(model, { live: instance }, data) {
    const edit = JSON.parse(data);
    if (model.entries.some((entry) => entry.edit === edit)) return;

    const after = model.entries.length;
    model.entries.push({ edit, instance: model.instance });
    if (after % 2 === 0) {
      instance.changed();
      instance.broadcast(news(model, after));
    } else {
      instance.broadcast(news(model, after));
      instance.changed();
    }
  },
});

const shards = await join({ kinds: [rooms, ...boards.KINDS], storeTimeoutMs: STORE_TIMEOUT_MS });
const server = createServer(boards.addValue);
new ShardMiddleware(shards).attach(server);
new WebSocketServer({ server }).on("connection", (socket, { url }) => {
  const [path, query] = url.split("?");
  const [, , key, kind] = path.split("/");
  if (kind) boards.accept(kind, key, socket, new URLSearchParams(query));
  else live.accept(key, socket);
});
await shards.runUntilSignal(server.listen(Number(PORT), HOST));
