// The twin of events.py.

import { existsSync, writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

const POLL_MS = 10;

export class PlannedFailure extends Error {
  cause = new Error("planned cause");
}

export const log = (event, value) => writeSync(1, `event ${event} ${value}\n`);

export async function released(name, signal) {
  while (existsSync(`hold-${name}`)) await sleep(POLL_MS, null, { signal });
}
