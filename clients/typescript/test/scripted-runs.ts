/** An executor with a counter, whose second connection the test drives line by line. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { Kind, Rejected } from "leasehold";
import { z } from "zod";
import { turns } from "./serving.js";
import { LONG_MS, recorder, ScriptedHolder, until } from "./support.js";

type Ended = { run: number; outcome: string };

export const COMMITTED = { type: "committed", version: 5 };
export const failure = (code: string) => ({ type: "error", code, message: "as scripted" });
export const result = (value: unknown): string => JSON.stringify({ result: value });

/**
 * @param report A type of line that the test expects, and that is otherwise ignored.
 * @param features Those of the holder.
 */
export async function scripted(t: TestContext, report?: "figures" | "long_turns", features: string[] = []) {
  const kind = new Kind("counter", { initial: () => 0 });
  const add = kind.method("add", { result: z.number() }, (turn, amount: number) => {
    turn.state += amount;
    turn.log("sums").append(turn.state);
    if (amount < 0) throw new Rejected("too little");
    return turn.state;
  });
  kind.method("peek", (turn) => turn.state);
  kind.method("peekLater", async (turn) => turn.state);
  const holder = await new ScriptedHolder().listen(t);
  holder.greeting.features = features;
  if (report) holder.ignored.delete(report);
  const { logger, logs } = recorder();
  const options = { store: "sqlite:unused", storeTimeoutMs: LONG_MS, logger, kinds: [kind] };
  const shards = await holder.join(options);
  await holder.answer({ own: { 0: 7 } });
  /** The runs of each commit, by its line. */
  const runsOfCommits = new Map<unknown, Ended[]>();
  /** The runs that have ended at their commit, and that `ran` has not returned yet. */
  const committed: Ended[] = [];
  const send = (...lines: Record<string, unknown>[]) => {
    for (const { type, to } of lines) if (type === "committed") committed.push(...(runsOfCommits.get(to) ?? []));
    holder.objects.socket?.write(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  };
  const expect = async (type: string, answer?: object) => {
    const line = await until(() => holder.objects.lines.shift());
    assert.equal(line.type, type, JSON.stringify(line));
    if (type === "commit") runsOfCommits.set(line.line, line.runs ?? []);
    if (answer) send({ ...answer, to: line.line });
    return line;
  };
  const greet = () => expect("hello", holder.greeting);
  const { runs, operations } = await greet();
  assert.deepEqual([runs, operations], [true, true]);
  if (report === "figures") await expect("figures");
  await Promise.all([kind.read("a"), expect("load", { type: "object", version: 4, json: "0", logs: { sums: 10 } })]);
  const run = (run: number, method: string, args: unknown[] = [], more: object = {}) => {
    return { type: "run", run, kind: "counter", key: "a", epoch: 7, method, args: JSON.stringify(args), ...more };
  };
  /** How the next `count` runs have ended: at a commit, or with a `ran` line. */
  const ran = async (count: number) => {
    const verdicts: Record<number, string | undefined> = {};
    for (const { run, outcome } of committed.splice(0)) verdicts[run] = outcome;
    await turns();
    while (Object.keys(verdicts).length < count) {
      const { run, outcome, code } = await expect("ran");
      verdicts[run] = outcome ?? code;
    }
    return verdicts;
  };
  const silent = async () => {
    await turns();
    assert.deepEqual(holder.objects.lines, []);
  };
  // A batch ends after 10 ms, which a busy machine must not decide.
  const now = t.mock.method(
    performance,
    "now",
    (
      (frozen) => () =>
        frozen
    )(performance.now()),
  );
  return { kind, add, holder, shards, send, expect, greet, run, ran, silent, now, logs };
}
