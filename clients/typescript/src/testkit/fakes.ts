/**
 * Refuses the fake timers with which a test would hang.
 *
 * The package goes on with its work through `setImmediate`, `nextTick` and `queueMicrotask`, and paces it by
 * `performance.now`. Test frameworks fake those by default, and then that work would wait for the test.
 */

import { LeaseholdError } from "../core/errors.js";

export function refuseFakes(): void {
  const faked = fakedName();
  if (faked === undefined) return;

  const advice = "Fake only setTimeout, setInterval and Date, and move the clock of objects with advance";
  throw new LeaseholdError("FAILED", `${faked} is faked, and the testkit needs the real one. ${advice}`);
}

function fakedName(): string | undefined {
  // The function may be a harmless wrapper, so only its result shows a fake.
  const immediate = setImmediate(() => {});
  clearImmediate(immediate);
  if (immediate?.constructor?.name !== "Immediate") return "setImmediate";

  // Jest, Vitest and Sinon give each of their fakes this property.
  if ("clock" in process.nextTick) return "process.nextTick";
  if ("clock" in queueMicrotask) return "queueMicrotask";
  if ("clock" in performance) return "performance";
  return undefined;
}
