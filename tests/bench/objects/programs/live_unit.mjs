// The twin of live_unit.py.

import assert from "node:assert";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join, Kind, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";

const { WebSocketServer } = createRequire(new URL("../../../../clients/typescript/", import.meta.url))("ws");

const IDLE_MS = 100;
const VISITORS = 256;
const EDIT = "0123456789".repeat(10);

const kind = new Kind("room", { initial: () => null });
let instances = 0;

const rooms = kind.live({
  load(_, live) {
    instances++;
    live.onEnd(() => instances--);
    return { unsaved: [] };
  },
  save(turn, room) {
    const log = turn.log("edits");
    for (const edit of room.unsaved.splice(0)) log.append(edit);
  },
  message(room, { live }, edit) {
    room.unsaved.push(edit);
    live.changed();
    live.broadcast(edit);
  },
  idleMs: IDLE_MS,
});

async function visit(key) {
  let input;
  const answer = await new Promise((resolve) => {
    input = rooms.accept(key, { send: resolve, close: resolve });
    input.receive(EDIT);
  });
  assert.equal(answer, EDIT);
  input.closed();
}

async function visitAll(first, end) {
  let next = first;
  async function work() {
    while (next < end) await visit(String(next++));
  }
  await Promise.all(Array.from({ length: VISITORS }, work));
}

const server = createServer(async (request, response) => {
  const [, route, first, end] = request.url.split("/");
  if (route === "visit") await visitAll(Number(first), Number(end));
  response.end(JSON.stringify(instances));
});
new ShardMiddleware(await join({ kinds: [kind] })).attach(server);
new WebSocketServer({ server }).on("connection", (socket, request) => rooms.accept(request.url.split("/")[2], socket));
server.listen(process.env.PORT, process.env.HOST);
