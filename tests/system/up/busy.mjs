// An application that the test makes busy, by creating files in the folder BUSY_FOLDER:
//
//   load         each word of each task holds the event loop for 4 ms
//   stop         the tasks end
//   stall-PORT   the server at PORT answers on no new connection, and takes other executors' requests 3 s late
//   refuse-PORT  the server at PORT stops listening, and goes on with its open connections
//
// It adds a line to the file `attempts` for each attempt, and one to `requests-PORT` for each request of an executor.

import { appendFileSync, existsSync } from "node:fs";
import { createServer } from "node:http";
import { Server } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

const { BUSY_FOLDER, HOST, PORT } = process.env;
const isOrdered = (name) => existsSync(`${BUSY_FOLDER}/${name}`);
const note = (name, line) => appendFileSync(`${BUSY_FOLDER}/${name}`, `${line}\n`);

const jobs = new Kind("job", { initial: () => 0 });
const output = { "~standard": { version: 1, validate: (value) => ({ value }) } };
const cell = new Int32Array(new SharedArrayBuffer(4));

const talk = jobs.task("talk", { output, timeoutMs: 600_000 }, async (task) => {
  note("attempts", task.attempt);
  for (let word = 0; !isOrdered("stop"); word++) {
    // Unlike computing, this takes as long on any machine.
    if (isOrdered("load")) Atomics.wait(cell, 0, 0, 4);
    await task.emit(word);
    await sleep(200);
  }
});
const wait = jobs.task("wait", { timeoutMs: 600_000 }, async (task) => {
  note("attempts", task.attempt);
  while (!isOrdered("stop")) await sleep(200);
});
const order = jobs.method("order", (job, task) => ({ talk, wait })[task].start(job));

const routes = {
  order: (_, task, key) => order.call(key, task),

  async read(response, key, id) {
    const events = await talk.openOutput(key, { id });
    response.flushHeaders();
    let next = 0;
    for await (const event of events) {
      if (event.type === "end") return event.status;
      if (event.value !== next++) return "a gap";
    }
  },

  async stream(response) {
    while (!isOrdered("stop")) {
      response.write(server.listening ? "listening\n" : "closed\n");
      await sleep(100);
    }
  },
};

const shards = await join({ kinds: [jobs] });
const server = createServer(async (request, response) => {
  const [, route, ...words] = request.url.split("/");
  try {
    response.end(JSON.stringify((await routes[route]?.(response, ...words)) ?? null));
  } catch (error) {
    response.destroy(error);
  }
});
new ShardMiddleware(shards).attach(server);

const emit = server.emit.bind(server);
server.emit = (event, subject, ...rest) => {
  if (event === "connection" && isOrdered(`stall-${PORT}`)) {
    subject.on("error", () => subject.destroy()).resume();
    return true;
  }

  if (event === "request" && subject.url === "/.well-known/leasehold-call") {
    note(`requests-${PORT}`, subject.socket.remotePort);
    if (isOrdered(`stall-${PORT}`)) {
      setTimeout(emit, 3000, event, subject, ...rest);
      return true;
    }
  }
  return emit(event, subject, ...rest);
};

setInterval(() => {
  // The HTTP server's own `close` would end the open connections too.
  if (server.listening && isOrdered(`refuse-${PORT}`)) Server.prototype.close.call(server);
}, 100).unref();

await shards.runUntilSignal(server.listen(Number(PORT), HOST));
