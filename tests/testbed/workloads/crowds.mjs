// The program of crowds.py. Ten times a second it prints a JSON line with what has happened since the last one.

import { Agent, request } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { WebSocket } from "../../../clients/typescript/node_modules/ws/wrapper.mjs";

const PATIENCE_MS = 2000;
const HANDSHAKE_MS = 20_000;
const REPORT_MS = 100;
const { kind, count, addresses, path, keys } = JSON.parse(process.argv[2]);
const agent = new Agent({ keepAlive: true });

let counts = {};
function note(what) {
  counts[what] = (counts[what] ?? 0) + 1;
}

const below = (limit) => Math.floor(Math.random() * limit);
const urlOf = (key) => `${addresses[below(addresses.length)]}${path.replace("{}", key)}`;

/** Resolves with the status of the answer, or with why there is none. */
function post() {
  return new Promise((resolve) => {
    const signal = AbortSignal.timeout(PATIENCE_MS);
    const fail = () => resolve(signal.aborted ? "gave up" : "broken");
    const onResponse = (response) => {
      response.on("end", () => resolve(response.statusCode)).on("error", fail);
      response.resume();
    };
    request(`http://${urlOf(below(keys))}`, { method: "POST", agent, signal }, onResponse)
      .on("error", fail)
      .end();
  });
}

/** A caller calls again at once after a success, and otherwise 2 s after the failed call began. */
async function keepCalling() {
  await sleep(below(Math.min(count, PATIENCE_MS)));
  for (;;) {
    const retryAt = performance.now() + PATIENCE_MS;
    const outcome = await post();
    note(outcome);
    if (outcome !== 200) await sleep(Math.max(0, retryAt - performance.now()));
  }
}

/** Resolves when the socket has closed. A client has entered once it hears something. It parses nothing. */
function visit(number) {
  const options = { handshakeTimeout: HANDSHAKE_MS, perMessageDeflate: false, skipUTF8Validation: true };
  const socket = new WebSocket(`ws://${urlOf(number % keys)}?user=user${number}`, options);
  socket.on("error", ({ message }) => note(/response: (\d+)/.exec(message)?.[1] ?? "broken"));
  socket.once("message", () => {
    note("entered");
    socket.on("close", () => note("left"));
  });
  return new Promise((resolve) => socket.on("close", resolve));
}

/** All clients arrive within a second. Each returns after about a second, as the manual's does. */
async function keepVisiting(number) {
  await sleep(below(1000));
  for (;;) {
    await visit(number);
    await sleep(500 + below(1000));
  }
}

setInterval(() => {
  console.log(JSON.stringify({ at: Date.now() / 1000, counts }));
  counts = {};
}, REPORT_MS);

const live = { callers: keepCalling, clients: keepVisiting }[kind];
await Promise.all(Array.from({ length: count }, (_, number) => live(number)));
