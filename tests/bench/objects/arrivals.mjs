// Makes calls at random moments, whether or not earlier ones are answered. latency.py has the form of its argument.
// It prints how many milliseconds each quick call took, as one JSON list for each round.

import { Agent, request } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

// A round's first calls open its connections, and do not count.
const LEAD_MS = 250;
const { rounds, keys, seconds, per_second: perSecond, slow_share: slowShare } = JSON.parse(process.argv[2]);

function post(url, agent) {
  return new Promise((resolve, reject) => {
    const onResponse = (response) => {
      if (response.statusCode === 200) response.resume().on("end", resolve).on("error", reject);
      else reject(new Error(`${url} answered ${response.statusCode}`));
    };
    request(url, { method: "POST", agent }, onResponse).on("error", reject).end();
  });
}

async function round(urls) {
  const [agent, calls, took] = [new Agent({ keepAlive: true }), [], []];
  const start = performance.now() + LEAD_MS;
  for (let due = start - LEAD_MS; due < start + 1000 * seconds; ) {
    const earlyMs = due - performance.now();
    if (earlyMs > 0) await sleep(earlyMs);
    const [url, key] = [urls[calls.length % urls.length], Math.floor(Math.random() * keys)];
    const began = performance.now();
    const note = () => began >= start && took.push(performance.now() - began);
    const isSlow = Math.random() < slowShare;
    calls.push(isSlow ? post(`${url}/s${key}/slow`, agent) : post(`${url}/k${key}/add`, agent).then(note));
    due -= (Math.log(1 - Math.random()) * 1000) / perSecond;
  }
  await Promise.all(calls);
  agent.destroy();
  return took;
}

for (const urls of rounds) console.log(JSON.stringify(await round(urls)));
