// The twin of rooms.py.

import { existsSync } from "node:fs";
import { Kind, ObjectError, Rejected } from "../../../clients/typescript/dist/index.js";
import { log, PlannedFailure, released } from "./events.mjs";

/** A Standard Schema. */
const integer = {
  "~standard": {
    version: 1,
    vendor: "tests",
    validate: (value) => (Number.isInteger(value) ? { value } : { issues: [{ message: "expected an integer" }] }),
  },
};

export const rooms = new Kind("room", {
  initial: () => ({ n: 0 }),
  onAlarm: (key) => methods.run.call(key, [["append", "log", "alarm"]]),
});

const add = rooms.method("add", { args: [integer], result: integer }, (room, by) => STEPS.add(room, by));
export const take = (room, [name, ...args]) => STEPS[name](room, ...args) ?? null;
const run = (room, steps) => steps.map((step) => take(room, step));

async function runAsync(room, steps) {
  const values = [];
  for (const step of steps) values.push((await take(room, step)) ?? null);
  return values;
}

const reverse = rooms.method("reverse", (room, data) => {
  room.log("bytes").append(data);
  return data.toReversed();
});

export const tasks = {};
export const methods = {
  run: rooms.method("run", run),
  run_async: rooms.method("run_async", runAsync),
  existing: rooms.method("existing", { mustExist: true }, run),
  // No process is given this second definition of the kind. It only lets each release send to `newer`.
  newer: new Kind("room", { initial: () => ({}) }).method("newer", run),
};

export function roomsOfRelease(release) {
  if (release >= 2) rooms.method("newer", run);
  return rooms;
}

function timeOf(room, { at, after }) {
  if (at !== undefined) return { at: new Date(at) };
  return room.due ? { at: new Date(room.due.getTime() + after) } : { afterMs: after };
}

export async function hold(tag) {
  log("begun", tag);
  await released(tag);
}

/** `room` may also be a remote object, for `get` and `page`. */
const STEPS = {
  add(room, by) {
    room.state.n += by;
    return room.state.n;
  },
  append: (room, name, value) => room.log(name).append(value),
  last: (room, name) => room.log(name).last,
  put: (room, form, name, at, value) => room[form](name).put(at, value),
  remove: (room, form, name, at) => room[form](name).delete(at),
  send: (room, method, key, steps) => room.send(methods[method], key, steps),
  timer: (room, method, key, steps, when) =>
    room.schedule({ name: when.name, ...timeOf(room, when) }, methods[method], key, steps),
  start: (room, task, tag) => tasks[task].with({ name: tag }).start(room, tag),
  cancel: (room, name) => room.cancel(name),
  due: (room) => room.due?.getTime(),
  alarm(room, ms) {
    room.alarm = new Date(ms);
  },
  delete: (room) => room.delete(),
  erase: (room) => room.erase(),
  text: (_, length) => "x".repeat(length),
  times: (room, count, step) => Array.from({ length: count }, () => take(room, step)).at(-1),
  say: (_, tag) => void log("ran", tag),
  reject(_, code) {
    throw new Rejected("no", { code });
  },
  fail(_, tag) {
    if (existsSync(`fail-${tag}`)) throw new PlannedFailure("planned failure");
  },
  block(_, ms) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  },
  crash(_, tag) {
    if (existsSync(`crash-${tag}`)) process.exit(3);
  },
  get: (room, form, name, at) => room[form](name).get(at),
  page: (room, form, name, range) => room[form](name).page(range),
  trim: (room, form, name, range) => room[form](name).deleteRange(range),
  cached: (room) => room.readCached(),
  hold: (_, tag) => hold(tag),
  call: async (_, key) => void (await add.call(key, 1)),
  ask: async (_, key) => (await rooms.at(key).read()).n,
};

function call({ key, method, args, once, timeout = 30 }) {
  const options = { idempotencyKey: once, timeoutMs: timeout * 1000 };
  const isTyped = method === "add" && args.length === 1 && Number.isInteger(args[0]);
  return isTyped ? add.with(options).call(key, ...args) : rooms.at(key, options).call(method, ...args);
}

async function follow({ key, log: name, output, after, last, tag, fail_on_stop: throwOnStop }, response) {
  const left = new AbortController();
  const { signal } = left;
  response.on("close", () => left.abort()).flushHeaders();
  try {
    if (output) {
      for await (const it of tasks.talker.output(key, { name: output, after, signal })) {
        response.write(`${JSON.stringify([it.cursor, 0, it])}\n`);
      }
      return;
    }
    const options = { after, last, signal, throwOnStop };
    const room = rooms.at(key);
    for await (const it of name ? room.log(name).follow(options) : room.watch({ signal })) {
      response.write(`${JSON.stringify(name ? [it.cursor, it.number, it.value] : it)}\n`);
      if (tag) await released(tag);
    }
  } catch (error) {
    if (!(error instanceof ObjectError)) throw error;
    response.write(`${JSON.stringify({ error: error.code })}\n`);
  }
}

export const route = (handler) => async (body) => {
  try {
    return JSON.stringify((await handler(body)) ?? null);
  } catch (error) {
    if (error instanceof ObjectError) log("error", error.message);
    throw error;
  }
};

export const roomRoutes = (shards) => ({
  call: route(async (body) => {
    if (body.enter) return shards.enter(body.enter, () => hold(body.tag).then(() => call(body)));
    const result = await call(body);
    return body.next ? shards.enter(body.next, () => result) : result;
  }),
  open: route(({ key, steps }) => rooms.open(key, (room) => runAsync(room, steps))),
  read_here: route(({ key }) => {
    setImmediate(() => log("reading", key));
    return rooms.read(key);
  }),
  ask: route(({ key, step }) => (step ? take(rooms.at(key), step) : rooms.at(key).read())),
  bytes: route(async ({ key, bytes }) => {
    const result = await reverse.call(key, Uint8Array.from(bytes));
    return [[...result], [...(await rooms.at(key).log("bytes").get(1))]];
  }),
  keys: route(({ after, limit }) => rooms.keys({ after, limit })),
  follow,
});
