// The kinds of calls.test.mjs. As a program it is an executor that has no route of its own: MANAGERS PORT STORE.
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import express from "express";
import { join, Kind, Rejected, ShardMiddleware } from "leasehold";

export const rooms = new Kind("room", { initial: () => ({ rung: false }) });
export const users = new Kind("user", { initial: () => ({ points: 0 }) });

export const say = rooms.method("say", (room, text) => {
  if (!text) throw new Rejected("say something", { code: "EMPTY", data: { got: Uint8Array.of(0) } });
  room.send(award, "ann");
  room.schedule({ afterMs: 200, name: "ring" }, ring, room.key);
  room.map("said").put(text, true);
  return room.log("chat").append(text);
});
export const trim = rooms.method("trim", async (room, before) => room.log("chat").deleteRange({ before }));
export const fail = rooms.method("fail", () => null.length);
export const fill = rooms.method("fill", (room, count) => {
  for (let at = 0; at < count; at++) room.log("chat").append(at);
});
export const flood = rooms.method("flood", (room) => room.log("chat").append("x".repeat(2 ** 20)));
const ring = rooms.method("ring", (room) => {
  room.state.rung = room.due <= room.now();
});
const award = users.method("award", (user) => ++user.state.points);

export const jobs = new Kind("job", { initial: () => ({}) });
export const note = jobs.method("note", { mustExist: true }, (job, value) => job.log("notes").append(value));
export const release = jobs.method("release", (job) => Object.assign(job.state, { isReleased: true }));
export const remove = jobs.method("remove", (job) => job.delete());
export const begin = jobs.method("begin", (job, data) => {
  job.cancel("work");
  work.with({ name: "work" }).start(job, data);
});
const isReleased = jobs.method("isReleased", (job) => job.state.isReleased);
const work = jobs.task("work", { tries: 1, then: note, onFailure: note }, async (task, data) => {
  if (!data) throw new Rejected("no data", { code: "EMPTY" });
  task.signal.addEventListener("abort", () => console.log(task.signal.reason.message));
  await task.call(note, { pid: process.pid, attempt: task.attempt });
  while (!(await task.call(isReleased))) await sleep(100);
  return data.reverse();
});
export const owner = jobs.method("owner", () => process.pid);

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [managers, port, store] = process.argv.slice(2);
  const shards = await join(managers, { address: `127.0.0.1:${port}`, store, kinds: [rooms, users, jobs] });
  const app = express().use(express.raw({ type: "*/*" }), (_, response) => response.send("a catch-all route"));
  const server = new ShardMiddleware(shards).attach(createServer(app)).listen(Number(port), "127.0.0.1");
  await say.call(`room of ${port}`, "from an executor");
  console.log("serving");
  await shards.runUntilSignal(server);
}
