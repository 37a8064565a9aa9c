/**
 * Plays scenarios without their expectations, and reports how each step has ended. tests/drift compares the reports.
 *
 * It answers each line of its input, which is a scenario, with one line of outcomes.
 */

import { createInterface } from "node:readline";
import { mock, type TestContext } from "node:test";
import { HolderProcess } from "#internal/testkit/process";
import type { Json } from "./contract-boxes.js";
import { Hangs } from "./contract-clock.js";
import { codeOf, numberedSteps, Player } from "./contract-player.js";

/**
 * An idle holder asks for a request after 1 ms, and then less and less often. Those requests would take most of the
 * time, so each pause is this many times as long. To the holder, that looks like a busy machine.
 */
const PAUSE_FACTOR = 16;

function lengthenPauses(): void {
  const { ask } = HolderProcess.prototype;
  HolderProcess.prototype.ask = function (this: HolderProcess, request) {
    const response = ask.call(this, request);
    const pauseMs = response.next_uptime_ms - request.uptime_ms;
    return { ...response, next_uptime_ms: request.uptime_ms + pauseMs * PAUSE_FACTOR };
  };
}

async function play(t: TestContext, scenario: Json, outcomes: Json[]): Promise<void> {
  const player = await Player.start(t, scenario, true);
  try {
    for (const [, step] of numberedSteps(scenario)) {
      const ended = await player.take(step);
      if (ended.status === "fulfilled") {
        outcomes.push({ gives: ended.value ?? null });
        continue;
      }

      const code = codeOf(ended.reason);
      if (code === undefined) throw ended.reason;
      outcomes.push({ fails: code });
    }
  } catch (error) {
    outcomes.push(error instanceof Hangs ? { hangs: true } : { breaks: String(error) });
  }
  await player.finish();
}

async function outcomesOf(scenario: Json): Promise<Json[]> {
  // A player needs only these two parts of a test.
  const cleanUps: (() => unknown)[] = [];
  const t = { mock, after: (cleanUp: () => unknown) => cleanUps.push(cleanUp) };

  const outcomes: Json[] = [];
  try {
    await play(t as unknown as TestContext, scenario, outcomes);
  } catch (error) {
    outcomes.push({ breaks: String(error) });
  }

  for (const cleanUp of cleanUps) await cleanUp();
  mock.reset();
  return outcomes;
}

lengthenPauses();
for await (const line of createInterface(process.stdin)) {
  console.log(JSON.stringify(await outcomesOf(JSON.parse(line))));
}
