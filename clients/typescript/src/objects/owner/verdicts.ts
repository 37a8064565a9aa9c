/** Builds verdicts, which tell the holder how a method or a task has ended: with an outcome, or with a refusal. */

import { cutMessage, describe } from "../../core/errors.js";
import { ConstraintViolated, ObjectError, Rejected } from "../errors.js";
import type { Refusal, Verdict } from "../wire.js";
import { evidenceOf } from "./evidence.js";

export const MAX_MESSAGE_LENGTH = 2000;

/** The verdict for a function that has returned. `result` is JSON text. */
export function returned(result: string): Verdict {
  return { outcome: `{"result":${result}}` };
}

/** The verdict for a function that has refused on purpose. `data` is JSON text, given only if it has a reader. */
export function rejected(error: Rejected, data?: string): Verdict {
  // A subclass may have its own field `code`, of any type.
  const code = shortened(String(error.code));
  const fields = [`"code":${JSON.stringify(code)}`, `"message":${JSON.stringify(messageOf(error))}`];
  if (data !== undefined) fields.push(`"data":${data}`);
  return { outcome: `{"rejected":{${fields.join(",")}}}` };
}

export function thrown(error: unknown, { withEvidence = false } = {}): Verdict {
  if (error instanceof Rejected) return rejected(error);

  const message = messageOf(error);
  const name = shortened(error instanceof Error ? String(error.name) : "Error");
  return { outcome: JSON.stringify({ error: { name, message, ...(withEvidence && evidenceOf(error)) } }) };
}

export function refusalFor(error: unknown): Refusal {
  if (error instanceof ConstraintViolated) {
    return { code: error.reason, message: messageOf(error), violation: error.violation };
  }
  return { code: error instanceof ObjectError ? error.reason : "INVALID_STATE", message: messageOf(error) };
}

function messageOf(error: unknown): string {
  return shortened(error instanceof Error ? String(error.message) : describe(error));
}

function shortened(text: string): string {
  return cutMessage(text, MAX_MESSAGE_LENGTH).toWellFormed();
}
