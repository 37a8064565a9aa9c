// What the Node.js clients share: the journal and the commands that deployment.py describes.

import { openSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import pg from "pg";

export const plan = JSON.parse(process.argv[2]);
export const pool = new pg.Pool({ connectionString: plan.database });
const journal = openSync(plan.journal, "a");
const keys = {};
const running = [];
let stopping = false;

export function note(event, host, fields) {
  const at = Number(process.hrtime.bigint()) / 1e9;
  writeSync(journal, `${JSON.stringify({ event, at, host, pid: process.pid, ...fields })}\n`);
}

/** Runs `call(value)` with one new value after another. It throws if it fails, and returns false if it is given up. */
export function keepCalling(name, key, call) {
  async function run() {
    for (let number = 0; !stopping; number++) {
      const value = `${name}/${number}`;
      note("sent", name, { value });
      try {
        if ((await call(value)) !== false) note("acknowledged", name, { value });
      } catch (error) {
        note("failed", name, { value, why: String(error) });
      }
    }
  }
  keys[name] = key;
  running.push(run());
}

export async function answerCommands({ read, ...others }) {
  const commands = {
    clients: () => keys,
    ...others,
    async stop() {
      stopping = true;
      await Promise.all(running);
    },
    read: async () => (await Promise.all(plan.keys.map(read))).flat(),
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const command = JSON.parse(line);
    note("reply", "clients", { id: command.id, value: await commands[command.do](command) });
  }
  process.exit();
}
