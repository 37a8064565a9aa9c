// Two executors and a worker, with real holders and SQLite. BIN names the folder of the binaries.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { connect } from "leasehold";
import {
  begin,
  fail,
  fill,
  flood,
  jobs,
  note,
  owner,
  release,
  remove,
  rooms,
  say,
  trim,
  users,
} from "./calls-service.mjs";
import { BIN, freePort, Processes } from "./processes.mjs";

const SERVICE = fileURLToPath(new URL("calls-service.mjs", import.meta.url));
process.env.LEASEHOLD_EXECUTOR = join(BIN, "shard-executor");

async function find(states, isWanted) {
  for await (const state of states) if (isWanted(state)) return state;
}

async function cluster(t) {
  const processes = new Processes(t, { LEASEHOLD_EXECUTOR: process.env.LEASEHOLD_EXECUTOR });
  const { managers } = await processes.dev(join(BIN, "shard-manager"), ["dev", "--bare", "--shards", 8]);
  const store = `sqlite:${processes.folder}/test.db`;
  const start = async () => {
    const executor = processes.start(process.execPath, [SERVICE, managers, await freePort(), store]);
    await processes.until("an executor", () => executor.log.includes("serving"));
    return executor;
  };
  const executors = [await start(), await start()];
  const client = await connect(managers, {
    kinds: [rooms, users, jobs],
    store,
    logger: { warn() {}, error: assert.fail },
  });
  t.after(() => client.close());
  return { processes, start, executors, client };
}

test("M1, M7, M8: a worker calls and follows through a move, a kill and a new holder", {
  timeout: 120_000,
}, async (t) => {
  const { processes, start, executors, client } = await cluster(t);
  const lobby = rooms.at("lobby");
  const followed = [];
  const following = (async () => {
    for await (const entry of lobby.log("chat").follow()) followed.push(entry);
  })();
  const said = [];
  const sayMany = (what) =>
    Promise.all(
      Array.from({ length: 50 }, async (_, at) => {
        said[(await say.call("lobby", `${what} ${at}`)) - 1] = `${what} ${at}`;
      }),
    );
  await sayMany("zoë");
  for (const signal of ["SIGTERM", "SIGKILL"]) {
    const saying = sayMany(signal);
    executors.shift().kill(signal);
    executors.push(await start());
    await saying;
  }
  const children = execFileSync("ps", ["-o", "pid=,args=", "--ppid", process.pid], { encoding: "utf8" });
  process.kill(Number(/(\d+) .* hold --child/.exec(children)[1]), "SIGKILL");
  await lobby.read();
  await sayMany("a new holder");

  await processes.until("the follower", () => followed.length >= 200);
  assert.deepEqual([followed.map(({ value }) => value), said.length], [said, 200]);
  assert.deepEqual(await find(users.at("ann").watch(), ({ points }) => points >= 204), { points: 204 });
  assert.deepEqual(await find(lobby.watch(), ({ rung }) => rung), { rung: true });
  assert.deepEqual(await lobby.map("said").page({ reverse: true, limit: 1 }), [["zoë 9", true]]);
  assert.deepEqual([await trim.call("lobby", -1), await trim.call("lobby", 11)], [0, 10]);
  await assert.rejects(lobby.log("chat").follow({ after: followed[0].cursor }).next(), { code: "LOG_TRIMMED" });
  await assert.rejects(say.call("lobby", ""), { name: "Rejected", code: "EMPTY", data: { got: Uint8Array.of(0) } });
  await assert.rejects(flood.call("lobby"), { code: "INVALID_STATE", tooLarge: true });
  await assert.rejects(fail.call("lobby"), { name: "MethodError", errorName: "TypeError" });
  await assert.rejects(lobby.call("shout"), { name: "NotRun", code: "UNKNOWN_METHOD" });
  await assert.rejects(rooms.read("lobby"), /a worker holds no/);
  await client.close();
  await following;
});

test("M7: a worker reads a log of several pages whole, and follows it until it has caught up", async (t) => {
  await cluster(t);
  const chat = rooms.at("archive").log("chat");
  const pages = chat.followPages();
  const { value: empty } = await pages.next();
  assert.deepEqual([empty.entries, empty.caughtUp], [[], true]);
  await pages.return();

  await fill.call("archive", 2500);
  assert.equal((await chat.all({ reverse: true })).length, 2500);
  let count = 0;
  for await (const { entries, caughtUp } of chat.followPages()) {
    count += entries.length;
    if (caughtUp) break;
  }
  assert.equal(count, 2500);
});

test("J2-J5, J9-J11: a task ends in a process that is stopping, and a deletion stops one", {
  timeout: 120_000,
}, async (t) => {
  const { processes, executors } = await cluster(t);
  const noted = (key, number) =>
    processes.until(`note ${number} of ${key}`, () => jobs.at(key).log("notes").get(number));
  await Promise.all([begin.call("moved", Uint8Array.of(0, 255)), begin.call("rejected")]);
  const { id: _, ...failure } = await noted("rejected", 1);
  assert.deepEqual(failure, { name: "work", error: "Rejected", message: "no data", code: "EMPTY" });

  const { pid } = await noted("moved", 1);
  const [stopping, staying] = executors[0].pid === pid ? executors : executors.toReversed();
  stopping.kill("SIGTERM");
  await processes.until("the move", async () => (await owner.call("moved")) === staying.pid);
  await release.call("moved");
  assert.deepEqual(await noted("moved", 2), Uint8Array.of(255, 0), processes.logs());
  await processes.until("the stop", () => stopping.closed);
  assert.equal(stopping.exitCode, 0, stopping.log);

  await begin.call("deleted", Uint8Array.of(1));
  await noted("deleted", 1);
  await remove.call("deleted");
  await processes.until("the signal", () => staying.log.includes('"deleted" is over: it was cancelled'));
  await assert.rejects(note.call("deleted", "late"), { name: "NotFound", status: 404 });
  assert.deepEqual([await jobs.keys(), await jobs.keys({ after: "moved" })], [["moved", "rejected"], ["rejected"]]);
});
