// board_kinds.py on the TypeScript package.

import { setTimeout as sleep } from "node:timers/promises";
import { Kind, NotFound, Rejected } from "../../../clients/typescript/dist/index.js";

const POLL_MS = 10;
const STALL_MS = 1000;
const DISMISSED = 4403;

const ERRORS = {
  ordinary: () => new Error("as asked"),
  rejected: () => new Rejected("as asked"),
  not_found: () => new NotFound("as asked"),
  unusual: () => undefined,
  // Any look at a revoked proxy throws, even `instanceof`.
  awkward() {
    const { proxy, revoke } = Proxy.revocable({}, {});
    revoke();
    return proxy;
  },
};

const flag = (text, name) => text.match(new RegExp(`\\.${name}-(\\w+)`))?.[1];
const valuesOf = async (entries) => (await entries.all()).map(([, value]) => value);

function failIfAsked(step, text) {
  const error = flag(text, step);
  if (error) throw ERRORS[error]();
}

function take(model, live, value) {
  model.values.add(value);
  if (value.startsWith("state.")) model.state.push(value);
  live.broadcast(JSON.stringify({ added: value }));
}

function declare(name, event) {
  const kind = new Kind(name, { initial: () => ({ values: [] }) });
  const stall = kind.method("stall", async () => await sleep(STALL_MS));
  const add = kind.method("add", (board, value) => {
    const [part] = value.split(".");
    if (part === "state") board.state.values.push(value);
    else if (part === "tags") board.map(part).put(value, value);
    else board.log(part).append(value);

    if (value.includes(".published")) board.publish({ added: value });
  });

  const live = kind.live({
    event,

    async load(board) {
      const notes = await valuesOf(board.log("notes"));
      failIfAsked("load", notes.at(-1) ?? "");

      const others = [...(await valuesOf(board.log("edits"))), ...(await valuesOf(board.map("tags")))];
      const state = [...board.state.values];
      return { state, values: new Set([...state, ...notes, ...others]), unsaved: [] };
    },

    save(board, model) {
      board.state.values = [...model.state];
      for (const value of model.unsaved.splice(0)) {
        failIfAsked("save", value);
        if (value.startsWith("edits.")) board.log("edits").append(value);

        const count = flag(value, "events");
        if (!count) continue;
        for (let left = Number(count); left > 0; left--) board.publish({ added: value });
        board.send(add, board.key, "audit.0");
      }
    },

    async connect(model, connection) {
      const { user, until } = connection.value;
      while (until && !model.values.has(until) && connection.isOpen) await sleep(POLL_MS);

      failIfAsked("connect", user);
      if (user.includes(".dismissed")) {
        connection.send(JSON.stringify({ refused: true }));
        connection.close(DISMISSED);
      } else {
        connection.send(JSON.stringify({ snapshot: [...model.values] }));
      }
    },

    async message(model, connection, text) {
      const { live: instance } = connection;
      failIfAsked("message", text);
      if (text === "ping") {
        connection.send(JSON.stringify({ present: instance.connections.map(({ value }) => value.user) }));
      } else if (text === "stall") {
        await stall.call(instance.key);
      } else {
        model.unsaved.push(text);
        instance.changed();
        take(model, instance, text);
      }
    },

    disconnect: (_, connection) => failIfAsked("disconnect", connection.value.user),
  });
  return { kind, add, live };
}

const boards = {
  board: declare("board"),
  event_board: declare("event_board", (model, { added }, live) => {
    failIfAsked("event", added);
    take(model, live, added);
  }),
};

export const KINDS = Object.values(boards).map(({ kind }) => kind);

export function addValue(request, response) {
  const [, route, kind, key, value] = request.url.split("/");
  if (route !== "values") return response.writeHead(404).end();

  boards[kind].add.call(key, value).then(
    () => response.end(),
    (error) => response.writeHead(503).end(String(error)),
  );
}

export function accept(kind, key, socket, query) {
  boards[kind].live.accept(key, socket, { user: query.get("user"), until: query.get("until") });
}
