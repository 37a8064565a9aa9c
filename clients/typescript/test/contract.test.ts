/** Plays the scenarios of tests/contract on the testkit. Its README has the format. */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { ConstraintViolated } from "leasehold";
import type { Json } from "./contract-boxes.js";
import { codeOf, type Ended, numberedSteps, Player } from "./contract-player.js";

/** This file runs from build/test. */
const FOLDER = new URL("../../../../tests/contract/", import.meta.url);

/** `given`, without the fields that `expected` does not list. */
function narrowed(given: Json, expected: Json): unknown {
  if (Array.isArray(given)) return given.map((item, at) => narrowed(item, expected?.[at]));
  if (given?.constructor !== Object || expected?.constructor !== Object) return given;
  return Object.fromEntries(Object.keys(expected).map((name) => [name, narrowed(given[name], expected[name])]));
}

function check(step: Json, ended: Ended): void {
  if (ended.status === "rejected") {
    const { reason } = ended;
    if (!step.fails || codeOf(reason) !== step.fails || !reason.message.includes(step.saying ?? "")) throw reason;
    if (step.violates) {
      assert.ok(reason instanceof ConstraintViolated);
      assert.deepEqual(narrowed({ ...reason }, step.violates), step.violates);
    }
    return;
  }
  assert.ok(!step.fails, "it has succeeded");
  if ("gives" in step) assert.deepEqual(narrowed(ended.value ?? null, step.gives), step.gives);
  if ("count" in step) assert.equal(ended.value.length, step.count);
}

async function play(t: TestContext, isLive: boolean, scenario: Json): Promise<void> {
  const player = await Player.start(t, scenario, isLive);
  for (const [number, step] of numberedSteps(scenario)) {
    try {
      check(step, await player.take(step));
    } catch (cause) {
      throw new Error(`step ${number}: ${JSON.stringify(step)}`, { cause });
    }
  }
  assert.equal(player.background.size, 0);
  await player.finish();
}

const files = readdirSync(FOLDER).filter((file) => file.endsWith(".json"));
assert.ok(files.length > 0);
for (const file of files) {
  for (const [name, scenario] of Object.entries(JSON.parse(readFileSync(new URL(file, FOLDER), "utf8")))) {
    test(`${file.replace(".json", "")}: ${name}`, (t) => play(t, file.startsWith("live-"), scenario));
  }
}
