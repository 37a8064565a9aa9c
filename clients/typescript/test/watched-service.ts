/**
 * The service that `watch.test.ts` runs as a process. Its arguments are the holder's socket and a fault. Each line of
 * its input names a place where that fault then happens.
 */

import { pbkdf2Sync } from "node:crypto";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "leasehold";
import { WebSocket, WebSocketServer } from "ws";

declare const WebAssembly: {
  Module: new (bytes: Uint8Array) => object;
  Instance: new (module: object) => { exports: { f(): void } };
};
const WASM_LOOP = "0061736d0100000001040160000003020100070501016600000a0901070003400c000b0b";
const kept: unknown[] = [];

function spin(): void {
  for (;;);
}
const leak = (): unknown => kept.push(new Array(50_000).fill(0.5));

const FAULTS: Record<string, () => unknown> = {
  none() {},
  loop: spin,
  slow: () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500),
  afterAwait: () => sleep(1).then(spin),
  inTimer: () => void setTimeout(spin, 1),
  inSocket: () => void connect(port(), "127.0.0.1").on("data", spin).write("no HTTP\r\n\r\n"),
  crowd() {
    for (let n = 0; n < 10_000; n++) setTimeout(() => pbkdf2Sync("a", "b", 20_000, 64, "sha512"), 1);
  },
  regex: function match() {
    /^(a+)+$/.test(`${"a".repeat(60)}!`);
  },
  wasm: () => new WebAssembly.Instance(new WebAssembly.Module(Buffer.from(WASM_LOOP, "hex"))).exports.f(),
  exit: () => process.exit(3),
  throwInTimer: () => void setTimeout(() => JSON.parse("{"), 1),
  rejectInTimer: () => void setTimeout(async () => JSON.parse("{"), 1),
  breakpoint() {
    // biome-ignore lint/suspicious/noDebugger: the test has attached a debugger
    debugger;
  },
  leak: () => void setInterval(leak, 50),
  async nestedExit() {
    void rooms.open("a", () => {});
    process.exit(3);
  },
  call: () => edit.call("b"),
  open: () => rooms.open("a", spin),
};

const [socket, faultName = ""] = process.argv.slice(2);
const fault = FAULTS[faultName] as () => unknown;
let place = "";
const faultIn = (here: string) => (): unknown => (here === place ? fault() : undefined);

const rooms = new Kind("room", { initial: () => 0, onAlarm: fault });
const edit = rooms.method("edit", async () => void (await fault()));
rooms.method("count", (turn) => turn.state++);
rooms.task("render", {}, async () => void (await fault()));
/** The state whose rows have the fault. */
const UNLUCKY = 13;
rooms.table("seats", { key: "room", columns: {} }, (_, state) => {
  if (state === UNLUCKY) fault();
  return null;
});
const live = rooms.live({
  load(_, instance) {
    instance.onEnd(faultIn("clean-up"));
    instance.signal.addEventListener("abort", faultIn("abort"));
    return faultIn("load")();
  },
  reload: faultIn("reload"),
  save(turn) {
    if (place === "save's rows") turn.state = UNLUCKY;
    return faultIn("save")();
  },
  connect: faultIn("connect"),
  message: faultIn("message"),
  disconnect: faultIn("disconnect"),
  event: faultIn("event"),
});

const server = createServer(fault);
const port = (): number => (server.address() as AddressInfo).port;
new WebSocketServer({ server }).on("connection", (socket) => {
  live.accept("a", socket);
  if (place === "listener") socket.on("message", fault);
});

async function visit(): Promise<string> {
  const client = new WebSocket(`ws://127.0.0.1:${port()}`);
  await once(client, "open");
  client.send("1");
  client.send("2");
  if (place !== "held") client.close(1000);
  const [code] = await once(client, "close");
  return `closed ${code}`;
}

async function endInstance(): Promise<void> {
  await live.use("a", () => {});
  await rooms.open("a", (turn) => turn.delete());
}

const PLACES: Record<string, () => unknown> = {
  top: fault,
  request: () => get({ host: "127.0.0.1", port: port() }),
  open: () => rooms.open("a", fault),
  use: () => live.use("a", fault),
  save: () => live.use("a", (_, it) => it.changed()),
  "block's rows": () => rooms.open("a", (turn) => (turn.state += UNLUCKY)),
  "save's rows": () => live.use("a", (_, it) => it.changed()),
  event: () => live.use("a", () => {}).then(() => rooms.open("a", (turn) => turn.publish(1))),
  reload: () => live.use("a", () => {}).then(() => rooms.open("a", (turn) => turn.state++)),
  "clean-up": endInstance,
  abort: endInstance,
  globals: () => Reflect.ownKeys(globalThis).filter(isOurs).map(isEnumerable),
};
const isOurs = (name: string | symbol): boolean => /leasehold\.[\da-f]{8}-/.test(String(name));
const isEnumerable = (name: string | symbol): boolean => Object.prototype.propertyIsEnumerable.call(globalThis, name);

async function main(): Promise<void> {
  const shards = await join("m:1", { name: "a", socket, store: "sqlite:unused", kinds: [rooms] });
  new ShardMiddleware(shards, { key: (request) => (request.headers.upgrade ? undefined : "asked") }).attach(server);
  await once(server.listen(0, "127.0.0.1"), "listening");
  for await (place of createInterface(process.stdin)) {
    const [outcome] = await Promise.allSettled([(PLACES[place] ?? visit)()]);
    console.log(
      outcome.status === "fulfilled" ? `${outcome.value}` : `${outcome.reason.code} ${outcome.reason.message}`,
    );
  }
}
void main();
