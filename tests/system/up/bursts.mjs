// bursts.py on the TypeScript package.

import { createServer } from "node:http";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";
import { WebSocketServer } from "../../../clients/typescript/node_modules/ws/wrapper.mjs";

const STALL_MS = 3000;
const STEP_MS = 800;
const KEYS = ["0", "1", "2", "3", "4", "5"];
let steps = 0;

function step() {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, STEP_MS);
  steps++;
}

const rooms = new Kind("room", { initial: () => 0, onAlarm: step });
const notes = new Kind("note", { initial: () => 0 });

const report = rooms.method("report", step);
const job = rooms.task("job", step);

const order = rooms.method("order", (room, sort) => {
  for (const key of KEYS) {
    if (sort === "message") room.send(report, key);
    else if (sort === "timer") room.schedule({ at: room.now() }, report, key);
    else if (sort === "task") job.start(room);
    else room.publish(key);
  }
});

const setAlarm = rooms.method("setAlarm", (room) => {
  room.alarm = room.now();
});

function stepIf(handler, key) {
  if (key.startsWith(handler)) step();
}

const live = rooms.live({
  load({ key }) {
    stepIf("load", key);
    return key;
  },
  save: (_, key) => stepIf("save", key),
  event: step,
  connect: (key) => stepIf("connect", key),
  message: (key) => stepIf("message", key),
  disconnect: (key) => stepIf("disconnect", key),
});

const documents = notes.live({
  idleMs: 100,
  updates: {
    create: () => ({}),
    apply: step,
    snapshot() {
      throw new Error("so few updates need no snapshot");
    },
  },
});

function block(room) {
  step();
  room.state++;
}

async function replay() {
  await new Promise((resolve, reject) => {
    const write = (_, note) => {
      note.onEnd(resolve);
      for (const key of KEYS) note.store(Buffer.from(key));
    };
    documents.use("a", write).catch(reject);
  });
  await documents.use("a", () => null);
}

const FOR_EACH_KEY = {
  method: (key) => report.call(key),
  block: () => rooms.open("queue", block),
  alarm: (key) => setAlarm.call(key),
  load: (key) => live.use(`load ${key}`, () => null),
  save: (key) => live.use(`save ${key}`, (_, room) => room.changed()),
  use: () => live.use("a", step),
};

async function burst(sort) {
  if (sort in FOR_EACH_KEY) {
    await Promise.all(KEYS.map(FOR_EACH_KEY[sort]));
  } else if (sort === "replay") {
    await replay();
  } else {
    await live.use("a", () => null);
    await order.call("a", sort);
  }
}

const shards = await join({ kinds: [rooms, notes], stallTimeoutMs: STALL_MS });
const server = createServer(async ({ url }, response) => {
  const [, route, , sort] = url.split("/");
  try {
    if (route === "rooms") await burst(sort);
    response.end(String(steps));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
});
new ShardMiddleware(shards).attach(server);
new WebSocketServer({ server }).on("connection", (socket, { url }) => live.accept(url.split("/").at(-1), socket));
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
