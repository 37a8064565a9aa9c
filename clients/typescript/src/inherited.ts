/** Reads the options that `shard-manager up` and `dev` give their application. */

import { LeaseholdError } from "./core/errors.js";
import { pretending } from "./pretending.js";

/** The options that an application inherits under the testkit, which needs no real cluster. */
const PRETENDED = { managers: "pretended:7470", name: "test", store: "sqlite::memory:" };

/** The options in `LEASEHOLD_JOIN`, under their names in the holder's protocol. */
export function inheritedOptions(): Record<string, unknown> {
  if (pretending.join) return PRETENDED;
  const text = process.env.LEASEHOLD_JOIN;
  if (!text) {
    const advice = "start this program with `shard-manager up -- COMMAND` or `shard-manager dev -- COMMAND`";
    throw new LeaseholdError("INVALID_OPTION", `managers: expected host:port, or the option via; or ${advice}`);
  }

  let options: unknown;
  try {
    options = JSON.parse(text);
  } catch {
    // Drop the parser's message, because it quotes the text, which may hold a password.
    throw brokenVariable("it is not JSON");
  }
  if (typeof options !== "object" || !options || Array.isArray(options)) throw brokenVariable("expected a JSON object");
  if (!("managers" in options || "via" in options)) throw brokenVariable("it names no managers");
  return options as Record<string, unknown>;
}

/** Whether `shard-manager up` has started this process. It does not throw, because `join` reports a broken variable. */
export function isUnderUp(): boolean {
  return !pretending.join && Boolean(process.env.LEASEHOLD_JOIN?.includes('"protection_file":'));
}

/** The error for an unusable `LEASEHOLD_JOIN`. `why` must not quote the variable, which may hold a password. */
export function brokenVariable(why: string): LeaseholdError {
  return new LeaseholdError("INVALID_OPTION", `LEASEHOLD_JOIN: ${why}. Let shard-manager up or dev set this variable`);
}
