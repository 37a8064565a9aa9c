// A counter and a room as Durable Objects on SQLite. A request is /WAY/METHOD/KEY, and its answer is {"n": N}.
// WAY is `rpc`, or `fetch` for `increment` and `say`. workerd holds an answer back until the writes are on the disk.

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

const CALLS = {
  increment: (counter) => counter.increment(),
  read: (counter) => counter.read(),
  say: async (room, request) => room.say(await request.text()),
  fill: (room, _, { searchParams }) => room.fill(searchParams.get("line"), Number(searchParams.get("lines"))),
  count: (room, _, { searchParams }) => room.count(searchParams.get("line")),
};

export default {
  async fetch(request, env) {
    const url = new URL(request.url);
    const [, way, method, key] = url.pathname.split("/");
    if (way === "ready") return Response.json(true);
    const object = (method === "increment" || method === "read" ? env.COUNTERS : env.ROOMS).getByName(key);
    return way === "fetch" ? object.fetch(request) : Response.json({ n: await CALLS[method](object, request, url) });
  },
};
