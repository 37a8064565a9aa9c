// Some of the clients of run.py, which has the form of the argument.
//
// A client is served from its room's first message until its socket closes. The time between is a gap.
// GET /served answers how many are served. POST /report answers what has happened since the last report.

import { createServer } from "node:http";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const WebSocket = createRequire(new URL("../../../clients/typescript/", import.meta.url))("ws");

const ARRIVAL_MS = 10_000;
const EDIT_EVERY_MS = 10_000;
const HANDSHAKE_MS = 20_000;
const HEALTH_EVERY_MS = 1000;
const HEALTH_TIMEOUT_MS = 2000;

const { port, units, first, end, room_size: roomSize } = JSON.parse(process.argv[2]);
const emptyReport = () => ({ gaps_ms: [], reconnections: 0, failures: [] });
let report = emptyReport();
let served = 0;
let readyUnits = units;

async function isReady(unit) {
  try {
    const response = await fetch(`http://${unit}/readyz`, { signal: AbortSignal.timeout(HEALTH_TIMEOUT_MS) });
    await response.text();
    return response.ok;
  } catch {
    return false;
  }
}

// As a load balancer does, this keeps its last choice if no unit is ready.
async function checkHealth() {
  const answers = await Promise.all(units.map(isReady));
  if (answers.includes(true)) readyUnits = units.filter((_, index) => answers[index]);
}

class Client {
  // `undefined` while the client is served.
  #gapBegan;
  #edits;

  constructor(number) {
    this.room = Math.floor(number / roomSize);
    this.isEditor = number % roomSize === 0;
  }

  async run() {
    await sleep(Math.random() * ARRIVAL_MS);
    this.#gapBegan = performance.now();
    for (;;) {
      await this.#useSocket();
      // The manual's clients pause as long.
      await sleep(500 + Math.random() * 1000);
    }
  }

  async #useSocket() {
    const unit = readyUnits[Math.floor(Math.random() * readyUnits.length)];
    const socket = new WebSocket(`ws://${unit}/rooms/${this.room}`, { handshakeTimeout: HANDSHAKE_MS });
    socket.on("error", (error) => report.failures.push(error.code ?? error.message));
    socket.once("message", () => this.#beginService(socket));
    await new Promise((resolve) => socket.on("close", resolve));

    if (this.#gapBegan === undefined) this.#endService();
  }

  #beginService(socket) {
    served++;
    report.gaps_ms.push(Math.round(performance.now() - this.#gapBegan));
    this.#gapBegan = undefined;
    if (this.isEditor) this.#edits = setInterval(() => socket.send("an edit"), EDIT_EVERY_MS);
  }

  #endService() {
    served--;
    report.reconnections++;
    this.#gapBegan = performance.now();
    clearInterval(this.#edits);
  }
}

createServer((request, response) => {
  const isReport = request.url === "/report";
  response.setHeader("content-type", "application/json");
  response.end(JSON.stringify(isReport ? report : served));
  if (isReport) report = emptyReport();
}).listen(port, "127.0.0.1");

setInterval(checkHealth, HEALTH_EVERY_MS);
for (let number = first; number < end; number++) void new Client(number).run();
