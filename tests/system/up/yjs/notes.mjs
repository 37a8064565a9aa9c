// The twin of notes.py.

import { createServer } from "node:http";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, Rejected, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { exportDocument, importUpdate, liveYjs } from "../../../../clients/typescript/dist/yjs.js";

const { WebSocketServer } = createRequire(new URL("../../../../clients/typescript/", import.meta.url))("ws");

const notes = new Kind("note", { initial: () => "" });
const liveKeys = new Set();

const editors = liveYjs(notes, {
  idleMs: 50,
  load(_, live) {
    liveKeys.add(live.key);
    live.onEnd(() => liveKeys.delete(live.key));
  },
  save(note, doc) {
    note.state = doc.getText("text").toString();
  },
  mayRead: (user) => sleep(1, user !== "stranger"),
  mayWrite: (user) => user !== "reader",
});

function append(text, words) {
  text.insert(text.length, words);
}

const actions = {
  import: (key, body) => importUpdate(editors, key, body),
  export: (key) => exportDocument(notes, key),
  store: (key, body) => editors.use(key, (_, live) => live.store(body)),
  append: (key, body) => editors.use(key, (doc) => append(doc.getText("text"), body.toString())),
  publish: (key) => notes.open(key, (note) => note.publish({ a: 1 })),
  saved: async (key) => JSON.stringify(await notes.at(key).read()),
  live: (key) => JSON.stringify(liveKeys.has(key)),
};

const server = createServer(async (request, response) => {
  const [, , key, action] = request.url.split("/");
  try {
    response.end(await actions[action](key, await buffer(request)));
  } catch (error) {
    response.writeHead(error instanceof Rejected ? 422 : 503).end(JSON.stringify({ code: error.code }));
  }
});

const shards = await join({ kinds: [notes] });
new ShardMiddleware(shards).attach(server);
new WebSocketServer({ server }).on("connection", (socket, request) => {
  const { pathname, searchParams } = new URL(request.url, "http://localhost");
  editors.accept(pathname.split("/")[2], socket, searchParams.get("user"));
});
await shards.runUntilSignal(server.listen(process.env.PORT, process.env.HOST));
