// app.py on the TypeScript package. With MOST_CONNECTIONS open, it answers everything with 503, as uvicorn does.

import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";
import { WebSocketServer } from "../../../clients/typescript/node_modules/ws/wrapper.mjs";

const ALLOWED = 10;
const WINDOW_MS = 2000;
const COMPUTE_US = 2000;
const TIMEOUT_MS = 1500;
const { HOST, PORT, LIMITER_FILE, MOST_CONNECTIONS = Infinity } = process.env;

const [counters, echoes, chats] = ["counter", "echo", "chat"].map((name) => new Kind(name, { initial: () => 0 }));

function spentUs() {
  const { user, system } = process.cpuUsage();
  return user + system;
}

const add = counters.method("add", (counter) => ++counter.state);
const compute = counters.method("compute", (counter) => {
  const end = spentUs() + COMPUTE_US;
  while (spentUs() < end);
  return ++counter.state;
});
const methods = { add, compute: compute.with({ timeoutMs: TIMEOUT_MS }) };

const showUsers = (_, { live }) => live.broadcast(JSON.stringify({ online: live.connections.map((it) => it.value) }));
const rooms = {
  echo: echoes.live({
    connect: (_, connection) => connection.send("hello"),
    message: (_, connection, data) => connection.send(data),
  }),
  chat: chats.live({ connect: showUsers, disconnect: showUsers, message: (_, { live }, data) => live.broadcast(data) }),
};

const server = createServer((request, response) => {
  const [, , key, work] = request.url.split("/");
  methods[work].call(key).then(
    (count) => response.end(String(count)),
    (error) => response.writeHead(500).end(String(error)),
  );
});
new WebSocketServer({ server }).on("connection", (socket, { url }) => {
  const [path, query] = url.split("?");
  const [, , key, kind] = path.split("/");
  rooms[kind].accept(key, socket, new URLSearchParams(query).get("user"));
});

const shards = await join({ kinds: [counters, echoes, chats] });
new ShardMiddleware(shards).attach(server);

let connections = 0;
server.on("connection", (socket) => {
  connections++;
  socket.on("close", () => connections--);
});

let requests = 0;
let limiterStatus = 0;
setInterval(() => {
  requests = 0;
  limiterStatus = Number(readFileSync(LIMITER_FILE, "utf8"));
}, WINDOW_MS).unref();

/** The status with which the next request is refused, or 0. */
function refusal() {
  if (connections >= Number(MOST_CONNECTIONS)) return 503;
  return ++requests > ALLOWED ? limiterStatus : 0;
}

// The middleware stands before all listeners, so what stands before it must replace `emit` too.
const emit = server.emit.bind(server);
server.emit = (event, ...args) => {
  const status = ["request", "checkContinue", "upgrade"].includes(event) && refusal();
  if (!status) return emit(event, ...args);

  const [, output] = args;
  if (event === "upgrade") {
    output.on("error", () => output.destroy());
    output.end(`HTTP/1.1 ${status} Busy\r\nContent-Length: 0\r\n\r\n`, () => output.destroy());
  } else {
    output.writeHead(status).end("slow down");
  }
  return true;
};

await shards.runUntilSignal(server.listen(Number(PORT), HOST));
