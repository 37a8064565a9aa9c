/** Which releases of the holder the package accepts. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, join } from "leasehold";
import { LONG_MS, recorder, ScriptedHolder } from "./support.js";

const { logger } = recorder();
const UNNAMED = { type: "hello", version: 1, holder: "first", grace_ms: LONG_MS, resumes: true };
const OF_0_1_6 = { ...UNNAMED, features: ["entries", "calls", "tasks", "outputs"] };
const OF_0_1_7 = { ...UNNAMED, features: [...OF_0_1_6.features, "figures"] };
const REFUSAL = {
  code: "UNSUPPORTED_VERSION",
  message: /^the holder is of release 0\.1\.6 or earlier, and leasehold \d+\.\d+\.\d+ needs 0\.1\.7 or later/,
};

test("a holder before 0.1.7 is refused with both releases, and gets no claim", async (t) => {
  for (const greeting of [UNNAMED, OF_0_1_6]) {
    const holder = await new ScriptedHolder().listen(t);
    holder.greeting = greeting;
    await assert.rejects(join("m:1", { name: "a", socket: holder.path, logger }), REFUSAL);
    assert.doesNotMatch(holder.text, /"claim"/);
  }
});

test("a holder of 0.1.7, or one that names its release, is accepted", async (t) => {
  for (const greeting of [OF_0_1_7, { ...UNNAMED, release: "0.3.0" }]) {
    const holder = await new ScriptedHolder().listen(t);
    holder.greeting = greeting;
    await holder.join({ logger });
    assert.match(holder.text, /"claim"/);
  }
});

test("a worker refuses a holder before 0.1.7", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  holder.greeting = OF_0_1_6;
  const start = () => connect("m:1", { kinds: [], secretFile: "unused", logger });
  await assert.rejects(holder.worker(t, start), REFUSAL);
});
