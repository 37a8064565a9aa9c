// The twin of app.py, which describes it, on the TypeScript package.

import { once } from "node:events";
import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { connect, join, ObjectError, ShardMiddleware } from "../../../clients/typescript/dist/index.js";
import { log, PlannedFailure, released } from "./events.mjs";
import { definePeople } from "./people.mjs";
import { profileRoute } from "./profiles.mjs";
import { roomRoutes, roomsOfRelease } from "./rooms.mjs";
import { defineTasks } from "./tasks.mjs";

const DURATIONS = ["grace", "stop_drain", "stall_timeout", "store_timeout", "cache_idle"];

function decode(state) {
  if (!Number.isInteger(state.n)) throw new TypeError("n is no integer");
  return state;
}

async function onAlarm(key) {
  log("alarm", key);
  await released(key);
  if (existsSync(`fail-${key}`)) throw new PlannedFailure();
  if (existsSync(`crash-${key}`)) {
    await counters.open(key, (counter) => {
      counter.alarm = counters.now();
    });
    process.exit(3);
  }
  await counters.open(key, (counter) => counter.state.n++);
}

async function block(counter, steps) {
  counter.state.n += steps.add ?? 0;
  if ("text" in steps) counter.state.text = steps.text.repeat(steps.repeat ?? 1);
  if ("alarm" in steps) counter.alarm = steps.alarm ? new Date(steps.alarm) : null;
  if (steps.delete) counter.delete();
  if (steps.erase) counter.erase();
  if ("tag" in steps) {
    log("begun", steps.tag);
    await released(steps.tag);
  }
  if ("nested" in steps) await counters.open(steps.nested, (other) => other.state.n++);
  if (steps.fail) throw new PlannedFailure();
  return { n: counter.state.n, alarm: counter.alarm?.getTime() ?? null, padding: "x".repeat(steps.padding ?? 0) };
}

/** Each returns the rest of its response's body. */
const routes = {
  async turn(steps, response) {
    try {
      const options = { idempotencyKey: steps.once };
      return JSON.stringify(await counters.open(steps.key, (counter) => block(counter, steps), options));
    } catch (error) {
      if (!(error instanceof PlannedFailure)) throw error;
      response.writeHead(418);
    }
  },
  same_turn: (steps, response) => routes.turn(steps, response),
  async read({ key }) {
    const state = await counters.read(key);
    const body = JSON.stringify(state);
    state.n = -1;
    return body;
  },
  async watch({ key }, response) {
    for await (const state of counters.watch(key)) {
      response.write(`${state.n}\n`);
      await released(`watch-${key}`);
    }
  },
  blob: ({ key, bytes }) =>
    blobs.open(key, (blob) => {
      blob.state.push(...bytes);
      return JSON.stringify(blob.state);
    }),
  held: () => JSON.stringify(shards.held().map((lease) => [lease.shard, Number(lease.epoch)])),
  metrics: () => shards.metrics(),
};

/** The options come as Python's package takes them. */
function translate([name, value]) {
  const camelCase = name.replace(/_./g, (part) => part[1].toUpperCase());
  return DURATIONS.includes(name) ? [`${camelCase}Ms`, value * 1000] : [camelCase, value];
}

/** In an executor, the middleware answers for an error. */
async function respond(request, response) {
  // It listens before it joins, to learn its port. Other processes may call it before `join` has returned.
  if (!routes.call) return void response.writeHead(503).end();
  const body = request.method === "POST" ? await json(request) : undefined;
  try {
    response.end(await routes[request.url.slice(1)](body, response));
  } catch (error) {
    if (!(worker && error instanceof ObjectError)) throw error;
    error.respond(response);
  }
}

const server = createServer(respond);
await once(server.listen(0, "127.0.0.1"), "listening");
const address = `127.0.0.1:${server.address().port}`;
const given = Object.fromEntries(Object.entries(JSON.parse(process.argv[2])).map(translate));
const { managers, maxAlarms, release = 1, tables, worker, advertise = address, ...rest } = given;
defineTasks();
const options = { kinds: [roomsOfRelease(release)], ...rest };
if (tables) {
  const people = definePeople(tables);
  options.kinds.push(people.kind);
  routes.person = people.route;
}
let shards, counters, blobs;
if (worker) {
  await connect(managers, options);
} else {
  shards = await join(managers, { address: advertise, service: "objects", ...options });
  counters = shards.objects("counter", {
    initial: () => ({ n: 0, text: "" }),
    codec: { encode: (state) => state, decode },
    onAlarm,
    maxAlarms,
  });
  blobs = shards.objects("blob", {
    initial: () => [],
    codec: { encode: (numbers) => Uint8Array.from(numbers), decode: (bytes) => [...bytes] },
  });
  routes.profile = profileRoute(shards, release);
  new ShardMiddleware(shards).attach(server);
}
Object.assign(routes, roomRoutes(shards));
log("joined", address);
// A task that ignores its signal would keep the process alive.
await shards?.runUntilSignal(server).then(() => process.exit());
