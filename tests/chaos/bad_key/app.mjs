// app.py on the TypeScript package.
//
// Its threads cannot fault, and it knows two more words.
// `heap` fills the heap in one long step, and `leak` keeps a little memory for ever.

import { appendFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";
import { WebSocketServer } from "../../../clients/typescript/node_modules/ws/wrapper.mjs";

const { EVENTS, HOST, MENDED, NO_HOLDS, PORT, UNIT } = process.env;

const ON_LOAD = "on-load.";
const BRIEF_MS = 200;
const ALLOCATE_EVERY_MS = 40;
const CROWD_STEP_MS = 500;
const SLOW_MS = 4000;
const COMPUTE_MS = 500;
const MEBIBYTE_OF_NUMBERS = 131_072;

const note = (event) => appendFileSync(EVENTS, `${event} ${process.pid}\n`);
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const computedMs = () => (process.cpuUsage().user + process.cpuUsage().system) / 1000;
const leaked = [];

const ACTS = {
  loop() {
    note("fault");
    for (;;);
  },
  hang() {
    note("fault");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  },
  compute() {
    for (const until = computedMs() + COMPUTE_MS; computedMs() < until; );
  },
  crash() {
    note("fault");
    process.exit(3);
  },
  regex() {
    note("fault");
    /(a+)+$/.test(`${"a".repeat(64)}!`);
  },
  heap() {
    note("fault");
    for (;;) {
      leaked.push(new Array(MEBIBYTE_OF_NUMBERS).fill(0.5));
      for (const until = Date.now() + ALLOCATE_EVERY_MS; Date.now() < until; );
    }
  },
  leak: () => leaked.push(new Array(MEBIBYTE_OF_NUMBERS).fill(0.5)),
  brief: () => block(BRIEF_MS),
  slow: () => block(SLOW_MS),
};

function carryOut(text) {
  if (MENDED || text.startsWith(ON_LOAD)) return;
  for (const word of text.split(".")) ACTS[word]?.();
}

function waitForEver(event, signal) {
  note(event);
  return sleep(2 ** 30, undefined, { signal });
}

const rooms = new Kind("room", { initial: () => [], onAlarm: (_, signal) => waitForEver("alarm", signal) });

const edit = rooms.method("edit", (room, text) => {
  carryOut(text);
  room.state.push(text);
});

const relay = rooms.method("relay", (room, text) => {
  room.send(edit, room.key, text);
  room.schedule({ at: room.now() }, edit, room.key, text);
});

const wait = rooms.task("wait", (task) => waitForEver("task", task.signal));

const linger = rooms.method("linger", (room) => {
  wait.start(room);
  room.alarm = room.now();
});

const live = rooms.live({
  load(room) {
    for (const text of room.state) {
      if (text.startsWith(ON_LOAD)) carryOut(text.slice(ON_LOAD.length));
    }
    return { unsaved: [] };
  },

  save(room, editor) {
    room.state.push(...editor.unsaved.splice(0));
  },

  message(editor, connection, text) {
    carryOut(text);
    editor.unsaved.push(text);
    connection.live.changed();
    connection.send(text);
  },
});

const ACTIONS = {
  read: async (key) => ({ edits: await rooms.at(key).read(), unit: UNIT }),
  method: (key, text) => edit.call(key, text),
  relay: (key, text) => relay.call(key, text),
  linger: (key) => linger.call(key),
  open: (key, text) =>
    rooms.open(key, (room) => {
      carryOut(text);
      room.state.push(text);
    }),
  crowd: (key, at) =>
    rooms.open(key, async () => {
      await sleep(Number(at) - Date.now());
      block(CROWD_STEP_MS);
    }),
  stall: (_, ms) => block(Number(ms)),
};

const shards = await join({ kinds: [rooms], ...(NO_HOLDS && { holdKeys: false }) });
const server = createServer(async (request, response) => {
  const [, route, key, action = "read", text] = request.url.split("/");
  if (route !== "rooms") return response.writeHead(404).end();
  response.end(JSON.stringify((await ACTIONS[action](key, text)) ?? null));
});
new ShardMiddleware(shards).attach(server);
new WebSocketServer({ server }).on("connection", (socket, { url }) => live.accept(url.split("/")[2], socket));
await shards.runUntilSignal(server.listen(Number(PORT), HOST));
