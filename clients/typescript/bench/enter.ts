/** Prints the microseconds of one `enter` with its exit, beside those of an empty async call, as one line of JSON. */

import { TestShards } from "leasehold/testkit";

const SHARDS = 1024;
const ROUNDS = 9;
const keys = Array.from({ length: 100_000 }, (_, index) => `tenant-${index}`);

/** The median of the rounds. */
async function microseconds(call: (key: string) => Promise<unknown>): Promise<number> {
  const rounds: number[] = [];
  while (rounds.length < ROUNDS) {
    const began = performance.now();
    for (const key of keys) await call(key);
    rounds.push(((performance.now() - began) * 1000) / keys.length);
  }
  return Number(rounds.sort((a, b) => a - b)[ROUNDS >> 1]?.toFixed(3));
}

// The testkit admits calls with the code, the hash and the clock of a real member.
const test = new TestShards({ onAssigned: () => ({}), onLost: () => {} }, SHARDS);
await Promise.all(Array.from({ length: SHARDS }, (_, shard) => test.assign(shard)));
const empty = async (): Promise<void> => {};
const value = await microseconds((key) => test.shards.enter(key, empty));
console.log(JSON.stringify({ value, baseline: await microseconds(empty) }));
