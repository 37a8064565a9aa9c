// A counter and two rooms as Durable Objects on SQLite. A request is /WAY/METHOD/KEY, and its answer is {"n": N}.
// WAY is `rpc`, or `fetch` for `increment` and `say`. The method `connect` takes a WebSocket, and its WAY is `batched`
// or `direct`. workerd holds an answer or a message back until the writes are on the disk.

import { DurableObject } from "cloudflare:workers";

export class Counter extends DurableObject {
  #n = this.ctx.storage.kv.get("n") ?? 0;

  increment() {
    this.ctx.storage.kv.put("n", ++this.#n);
    return this.#n;
  }

  read() {
    return this.#n;
  }

  fetch() {
    return Response.json({ n: this.increment() });
  }
}

// One row for each line, with no index but the table's own.
export class Room extends DurableObject {
  #sql = this.ctx.storage.sql;

  constructor(ctx, env) {
    super(ctx, env);
    this.#sql.exec("CREATE TABLE IF NOT EXISTS lines (n INTEGER PRIMARY KEY, text TEXT NOT NULL)");
  }

  say(text) {
    return this.#sql.exec("INSERT INTO lines (text) VALUES (?) RETURNING n", text).one().n;
  }

  fill(text, lines) {
    for (let at = 0; at < lines; at++) this.say(text);
    return this.count(text);
  }

  count(text) {
    return this.#sql.exec("SELECT count(*) AS n FROM lines WHERE text = ?", text).one().n;
  }

  async fetch(request) {
    return Response.json({ n: this.say(await request.text()) });
  }
}

// It stores each message as a row, and sends it to all of its sockets.
export class LiveRoom extends DurableObject {
  #sql = this.ctx.storage.sql;
  #sockets = new Set();
  #unsaved = [];

  constructor(ctx, env) {
    super(ctx, env);
    this.#sql.exec("CREATE TABLE IF NOT EXISTS edits (n INTEGER PRIMARY KEY, text TEXT NOT NULL)");
  }

  edits() {
    return this.#sql.exec("SELECT count(*) AS n FROM edits").one().n;
  }

  fetch(request) {
    const isBatched = new URL(request.url).pathname.startsWith("/batched/");
    const [client, socket] = Object.values(new WebSocketPair());
    socket.accept();
    this.#sockets.add(socket);

    socket.addEventListener("message", ({ data }) => (isBatched ? this.#collect(data) : this.#saveAndSend([data])));
    socket.addEventListener("close", () => {
      this.#sockets.delete(socket);
      socket.close(1000);
    });
    return new Response(null, { status: 101, webSocket: client });
  }

  // Edits that arrive together share one commit.
  #collect(edit) {
    this.#unsaved.push(edit);
    if (this.#unsaved.length === 1) setTimeout(() => this.#saveAndSend(this.#unsaved.splice(0)), 0);
  }

  #saveAndSend(edits) {
    for (const edit of edits) this.#sql.exec("INSERT INTO edits (text) VALUES (?)", edit);
    for (const socket of this.#sockets) for (const edit of edits) socket.send(edit);
  }
}

const NAMESPACES = {
  increment: "COUNTERS",
  read: "COUNTERS",
  say: "ROOMS",
  fill: "ROOMS",
  count: "ROOMS",
  connect: "LIVE_ROOMS",
  edits: "LIVE_ROOMS",
};

const CALLS = {
  increment: (counter) => counter.increment(),
  read: (counter) => counter.read(),
  say: async (room, request) => room.say(await request.text()),
  fill: (room, _, { searchParams }) => room.fill(searchParams.get("line"), Number(searchParams.get("lines"))),
  count: (room, _, { searchParams }) => room.count(searchParams.get("line")),
  edits: (room) => room.edits(),
};

export default {
  async fetch(request, env) {
    const url = new URL(request.url);
    const [, way, method, key] = url.pathname.split("/");
    if (way === "ready") return Response.json(true);
    const object = env[NAMESPACES[method]].getByName(key);
    return way === "rpc" ? Response.json({ n: await CALLS[method](object, request, url) }) : object.fetch(request);
  },
};
