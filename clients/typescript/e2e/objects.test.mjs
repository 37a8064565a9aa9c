// The examples that use objects, with real holders, a real gateway and SQLite. BIN names the folder of the binaries.
import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { WebSocket } from "ws";
import { BIN, freePort, Processes } from "./processes.mjs";

async function cluster(t, example, key) {
  const processes = new Processes(t, { LEASEHOLD_EXECUTOR: join(BIN, "shard-executor") });
  const args = ["dev", "--bare", "--shards", 8, "--key", key];
  const { managers, gateway } = await processes.dev(join(BIN, "shard-manager"), args);
  const program = resolve(`clients/typescript/build/examples/${example}.js`);
  const start = async () =>
    processes.start(process.execPath, [program, managers, `127.0.0.1:${await freePort()}`, "sqlite:test.db"]);
  return { processes, gateway: new URL(gateway).host, start };
}

test("room: each client sees each message, and the history survives a stop and a kill", async (t) => {
  const { processes, gateway, start } = await cluster(t, "room", "path:/rooms/{key}");
  const connect = () =>
    new Promise((resolve) => {
      const client = new WebSocket(`ws://${gateway}/rooms/lobby`);
      client.on("message", (text) => resolve(Object.assign(client, { messages: JSON.parse(text) })));
      client.on("close", (code) => Object.assign(client, { code }));
      for (const event of ["error", "close"]) client.on(event, () => resolve(undefined));
    });
  const history = [];
  for (const signal of ["SIGTERM", "SIGKILL", "SIGINT"]) {
    const copy = await start();
    const clients = [await processes.until("a client", connect), await processes.until("another", connect)];
    for (const client of clients) {
      assert.deepEqual(client.messages, history);
      const said = [`before ${signal}`, "zoë\0"];
      for (const text of said) client.send(text);
      history.push(...said);
      await processes.until("both to see it", () =>
        clients.every(({ messages }) => messages.length === history.length),
      );
    }
    copy.kill(signal);
    await processes.until(
      "the copy and its connections to end",
      () => copy.closed && clients.every(({ code }) => code),
    );
    if (signal === "SIGKILL") continue;
    assert.deepEqual([copy.exitCode, ...clients.map(({ code }) => code)], [0, 1012, 1012], copy.log);
    assert.doesNotMatch(copy.log, /failed|leasehold:/);
  }
});

test("bank: a transfer is accepted once, and its deposit is made once, through a kill", async (t) => {
  const { processes, gateway, start } = await cluster(t, "bank", "path:/accounts/{key}");
  const call = async (path, options) => {
    const response = await fetch(`http://${gateway}/accounts/${path}`, options);
    return { ...(await response.json()), status: response.status };
  };
  const transfer = (id, to, amount) => {
    const headers = { "content-type": "application/json", "idempotency-key": id };
    return call("a/transfers", { method: "POST", headers, body: JSON.stringify({ to, amount }) });
  };
  const first = await start();
  await processes.until("the transfer", async () => (await transfer("1", "b", 5)).number);
  first.kill("SIGKILL");
  await start();
  await processes.until("the deposit", async () => (await call("b")).balance === 1005);
  assert.deepEqual(await transfer("1", "b", 5), { status: 200, number: 1 });
  // The second answer comes from the stored outcome.
  for (const { code, data } of [await transfer("2", "b", 996), await transfer("2", "b", 996)]) {
    assert.deepEqual([code, data], ["INSUFFICIENT_FUNDS", { InsufficientFunds: { balance: 995 } }]);
  }
  assert.equal((await transfer("1", "b", 6)).reason, "INVALID_ARGUMENT");
  for (const amount of [0, 1.5, "5", true]) assert.equal((await transfer("3", "b", amount)).status, 400);
  assert.equal((await transfer("3", "../b", 1)).status, 400);
  assert.deepEqual(await call("a"), { status: 200, balance: 995, last: 1 });
  assert.deepEqual(await call("b"), { status: 200, balance: 1005, last: 1 });
});
