// The twin of tasks.py, which describes it.

import { existsSync } from "node:fs";
import { AttemptEnded } from "../../../clients/typescript/dist/index.js";
import { log, released } from "./events.mjs";
import { methods, rooms, take, tasks } from "./rooms.mjs";

const done = rooms.method("done", (room, result) => void room.log("log").append(`result ${result}`));
const gaveUp = rooms.method("gave_up", (room, failure) => void room.log("log").append(`failure ${failure.error}`));

async function work(task, tag) {
  await task.call(methods.run, [["append", "log", `begun ${task.attempt}`]]);
  log("attempt", task.key);
  try {
    await released(tag, task.signal);
  } catch (error) {
    log("signalled", task.key);
    if (!existsSync(`deaf-${tag}`)) throw error;
    await released(tag);
  }
  for (const step of ["crash", "fail"]) take(null, [step, tag]);
  log("calling", task.key);
  try {
    await task.call(methods.run, [["append", "log", `ended ${task.attempt}`]]);
  } catch (error) {
    if (error instanceof AttemptEnded) log("refused", task.key);
    throw error;
  }
  return task.attempt;
}

async function talk(task, tag) {
  await task.emit(`begun ${task.attempt}`);
  const result = await work(task, tag);
  for (let number = 0; number < 3000; number++) await task.emit(number);
  return result;
}

export function defineTasks() {
  tasks.talker = rooms.task("talker", { then: done, tries: 1, output: true }, talk);
  for (const [name, options] of Object.entries({
    single: { tries: 1 },
    patient: { tries: 1000 },
    hasty: { tries: 2, timeoutMs: 4000, onFailure: gaveUp },
    narrow: { tries: 1, limit: 3 },
  })) {
    tasks[name] = rooms.task(name, { then: done, ...options }, work);
  }
}
