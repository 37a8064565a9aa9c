// `burst.mjs URL COUNT` sends so many long polls at once to `gather` of programs/computing.py, each on a new connection.
// It prints the milliseconds until the application had them all, and fails if one is refused.

import { once } from "node:events";
import { request } from "node:http";
import { text } from "node:stream/consumers";

const [url, count] = process.argv.slice(2);

async function poll(number) {
  const sent = request(`${url}/keyed/k${number}/gather?count=${count}`, { method: "POST", agent: false }).end();
  const [response] = await once(sent, "response");
  const body = await text(response);
  if (response.statusCode !== 200) throw new Error(`a poll got ${response.statusCode} ${body}`);
  return Number(body);
}

const beganMs = Date.now();
const [gatheredMs] = await Promise.all(Array.from({ length: Number(count) }, (_, number) => poll(number)));
console.log(gatheredMs - beganMs);
