// The twin of worker.py.

import assert from "node:assert";
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../../../../clients/typescript/dist/index.js";
import { increment, kinds, LINE, rooms, send } from "./kinds.mjs";
import { app, serve } from "./serving.mjs";

const [port, store, managers] = process.argv.slice(2);
await connect(managers, { kinds, store });

const secondsSince = (began) => (performance.now() - began) / 1000;
const reached = [];
const arrivals = [];

async function byHttp(gateway, key) {
  // The request that started this caller has the deadline. A signal for each call would slow the baseline down.
  const options = { method: "POST", headers: { "Idempotency-Key": randomUUID() } };
  const response = await fetch(`http://${gateway}/routes/${key}`, options);
  assert.equal(response.status, 200);
  return (await response.json()).n;
}

app.post("/increment/:way", async ({ params: { way }, query }) => {
  const began = performance.now();
  let calls = 0;
  async function work() {
    while (secondsSince(began) < Number(query.seconds)) {
      const key = `${way}-${Math.floor(Math.random() * Number(query.keys))}`;
      assert((await (way === "method" ? increment.call(key) : byHttp(query.gateway, key))) > 0);
      calls++;
    }
  }
  await Promise.all(Array.from({ length: Number(query.callers) }, work));
  return [calls, secondsSince(began)];
});

app.post("/send", async ({ query }) => {
  const [first, end, pairs, rate] = [query.first, query.end, query.pairs, query.rate].map(Number);
  const began = performance.now();
  const calls = [];
  for (let number = first; number < end; number++) {
    const early = (number - first) / rate - secondsSince(began);
    if (early > 0) await sleep(early * 1000);
    calls.push(send.call(String(number % pairs), number));
  }
  await Promise.all(calls);
  return secondsSince(began);
});

app.post("/follow/:key/:count", async ({ params }) => {
  const count = Number(params.count);
  async function follower() {
    let expected = 1;
    for await (const { number, value } of rooms.at(params.key).log("chat").follow()) {
      assert(number === expected++ && value === LINE);
      reached[number] = (reached[number] ?? 0) + 1;
      // Date.now() rounds down.
      if (reached[number] === count) arrivals.push(Date.now() + 1);
    }
  }
  // A follower that fails ends the process.
  for (let at = 0; at < count; at++) void follower();
  return null;
});

app.get("/arrivals", async () => arrivals);
await serve(port);
