/** How a method or a task has ended, in the holder's terms. */

import { describe } from "../../core/errors.js";
import { ObjectError, Rejected } from "../errors.js";
import type { Refusal, Verdict } from "../wire.js";
import { evidenceOf } from "./evidence.js";

const MAX_MESSAGE_LENGTH = 2000;

/** `result` is JSON text. */
export function returned(result: string): Verdict {
  return { outcome: `{"result":${result}}` };
}

export function thrown(error: unknown, { withEvidence = false } = {}): Verdict {
  const message = messageOf(error);
  if (error instanceof Rejected) return { outcome: JSON.stringify({ rejected: { code: cut(error.code), message } }) };
  const name = cut(error instanceof Error ? String(error.name) : "Error");
  return { outcome: JSON.stringify({ error: { name, message, ...(withEvidence && evidenceOf(error)) } }) };
}

export function refusalFor(error: unknown): Refusal {
  return { code: error instanceof ObjectError ? error.reason : "INVALID_STATE", message: messageOf(error) };
}

function messageOf(error: unknown): string {
  return cut(error instanceof Error ? String(error.message) : describe(error));
}

function cut(text: string): string {
  return text.slice(0, MAX_MESSAGE_LENGTH).toWellFormed();
}
