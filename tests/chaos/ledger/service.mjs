// The server of service.py, on the TypeScript package. The argument is that package's index.js.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, writeSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const { CursorLost, join, Kind, NotRun, ShardMiddleware } = await import(process.argv[2]);
const [BLOCK_MS, WAIT_MS, HANG_MS, KEEPALIVE_MS] = [30, 15_000, 3_600_000, 2000];
const [ALARM_MS, JOB_ALARM_MS] = [1000, 10_000];
const [SLOW_ITERATION_MS, DEFECT_POLL_MS] = [400, 500];
const ATTEMPT_S = [0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 5, 5, 5, 20];

const print = (line) => writeSync(1, `${line}\n`);
const blockFor = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const isDefective = (method) => existsSync(`${process.env.DEFECTS}/${method}`);
const initial = () => ({ checksum: 0, armed: [] });

function book(turn, id, cause) {
  turn.state.checksum = (turn.state.checksum * 31 + Number.parseInt(id.slice(0, 6), 16)) % 1_000_003;
  return turn.log("effects").append([id, cause, Date.now()]);
}

function crashIfDefective(method) {
  if (!isDefective(method)) return;
  print("the ledger crashes");
  process.kill(process.pid, "SIGKILL");
}

function setAlarm(turn, id) {
  const afterMs = turn.key.startsWith("arm_crash") ? JOB_ALARM_MS : ALARM_MS;
  if (turn.state.armed.length === 0) turn.alarm = new Date(turn.now().getTime() + afterMs);
  turn.state.armed.push(id);
}

async function ring(kind, key, cause) {
  crashIfDefective(cause);
  await kind.open(key, (turn) => {
    for (const id of turn.state.armed.splice(0)) book(turn, id, cause);
  });
}

const accounts = new Kind("account", { initial, onAlarm: (key) => ring(accounts, key, "arm") });
const jobs = new Kind("job", { initial, onAlarm: (key) => ring(jobs, key, "arm_crash") });

function byTask(kind, cause) {
  function end(turn, id) {
    book(turn, id, cause);
  }
  const [step, then] = [kind.method("step", book), kind.method("end", end)];
  const run = kind.task(cause, { tries: 100, then }, async (task, id) => {
    crashIfDefective(cause);
    await task.call(step, id, `attempt ${task.attempt} began`);
    if (id.endsWith("0") && !task.mayHaveBegun) throw new Error("this task needs a second try");
    // It ignores its signal, so that a replaced attempt tries to write.
    await sleep(1000 * ATTEMPT_S[Number.parseInt(id.at(-1), 16)], null, { ref: false });
    await task.call(step, id, `attempt ${task.attempt} ended`);
    return id;
  });
  return kind.method(cause, (turn, id) => run.start(turn, id));
}

const methods = {
  task: byTask(accounts, "task"),
  task_crash: byTask(jobs, "task_crash"),
  arm: accounts.method("arm", setAlarm),
  arm_crash: jobs.method("arm_crash", setAlarm),
  receive: accounts.method("receive", (turn, id) => {
    book(turn, id, "receive");
  }),
  block: jobs.method("block", (turn, id) => {
    if (isDefective("block")) blockFor(BLOCK_MS);
    book(turn, id, "block");
  }),
  wait: jobs.method("wait", async (turn, id) => {
    if (isDefective("wait")) await sleep(WAIT_MS);
    book(turn, id, "wait");
  }),
  hang: jobs.method("hang", (turn, id) => {
    if (isDefective("hang")) {
      print("the ledger hangs");
      blockFor(HANG_MS);
    }
    book(turn, id, "hang");
  }),
  crash: jobs.method("crash", (turn, id) => {
    crashIfDefective("crash");
    book(turn, id, "crash");
  }),
};

function bookPost(turn, id, method, to, dueMs, memo) {
  turn.state.memo = memo;
  for (const key of to) {
    if (dueMs === null) turn.send(methods[method], key, id);
    else turn.schedule({ at: new Date(dueMs) }, methods[method], key, id);
  }
  return book(turn, id, "post");
}

const post = accounts.method("post", bookPost);

const routes = {
  async calls(request) {
    const [id, key, ...rest] = await json(request);
    return post.with({ idempotencyKey: id }).call(key, id, ...rest);
  },
  async blocks(request) {
    const [id, key, ...rest] = await json(request);
    return accounts.open(key, (turn) => bookPost(turn, id, ...rest), { idempotencyKey: id });
  },
  async tasks(request) {
    const task = spawn("sh", ["-c", "echo the task has begun; exec sleep 4"], { stdio: "inherit" });
    const [code, signal] = await once(task, "exit");
    if (code !== 0) throw new Error(`the task ended with ${code ?? signal}`);
    return routes.calls(request);
  },
  stalls(_, seconds) {
    print("the ledger stalls");
    return blockFor(1000 * Number(seconds));
  },
};

async function follow(key, after, response) {
  const closed = new AbortController();
  response.on("close", () => closed.abort());
  const keepalive = setInterval(() => response.write("\n"), KEEPALIVE_MS);
  try {
    for await (const entry of accounts.at(key).log("effects").follow({ after, signal: closed.signal })) {
      response.write(`${JSON.stringify(entry)}\n`);
    }
  } catch (error) {
    if (error instanceof CursorLost) response.write(`${JSON.stringify({ lost: error.code })}\n`);
    else if (error instanceof NotRun) print(`a follower could not begin: ${error}`);
    else throw error;
  } finally {
    clearInterval(keepalive);
    response.end();
  }
}

// Only this twin has the defect `slow_loop`. Node.js accepts one connection in each iteration of its event loop.
function slowLoopIfDefective() {
  if (isDefective("slow_loop")) {
    blockFor(SLOW_ITERATION_MS);
    setImmediate(slowLoopIfDefective);
  } else {
    setTimeout(slowLoopIfDefective, DEFECT_POLL_MS).unref();
  }
}

slowLoopIfDefective();
process.on("SIGUSR2", () => print("the ledger got SIGUSR2"));
const shards = await join(null, { kinds: [accounts, jobs], service: "ledger" });
const server = createServer(async (request, response) => {
  const [, route, word] = request.url.split("/");
  if (route === "logs") await follow(word, request.headers.after, response);
  else response.end(JSON.stringify(await routes[route](request, word)));
});
new ShardMiddleware(shards).attach(server);
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
