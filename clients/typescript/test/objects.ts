/** Counters as objects, on a testkit with one shard. */

import type { KindOptions, Objects, Turn } from "leasehold";
import { type TestOptions, TestShards } from "leasehold/testkit";
import { gate, LONG_MS, recorder } from "./support.js";

export async function counters(kind: Partial<KindOptions<Counter>> = {}, options: TestOptions = {}) {
  const { logger, logs } = recorder();
  const cluster = new TestShards(undefined, 1, { graceMs: LONG_MS, logger, ...options });
  const { shards } = cluster;
  const objects = shards.objects<Counter>("counter", { initial: () => ({ count: 0 }), ...kind });
  await cluster.assignAll();
  const metric = async (name: string): Promise<number> => {
    const lines = (await shards.metrics()).split("\n");
    return Number(lines.find((line) => line.startsWith(`leasehold_objects_${name} `))?.split(" ")[1]);
  };
  const turnsThat = (outcome: string) => metric(`turns_total{kind="counter",outcome="${outcome}"}`);
  /** Moves the shard away and back, so that the next call reads the row. */
  const move = () => cluster.revoke(0).then(() => cluster.assign(0));
  return { cluster, shards, objects, logs, metric, turnsThat, move };
}

export interface Counter {
  count: number;
  extra?: unknown;
}

export const add = ({ state }: Turn<Counter>): number => ++state.count;

/** Begins a turn that adds one, and then waits for `finish`. */
export async function slowTurn(objects: Objects<Counter>, key = "a") {
  const { opened, open: finish } = gate();
  let done!: Promise<number>;
  const turn = await new Promise<Turn<Counter>>((begun, failed) => {
    done = objects.open(key, (turn) => {
      const count = add(turn);
      begun(turn);
      return opened.then(() => count);
    });
    done.catch(failed);
  });
  return { turn, done, finish };
}
