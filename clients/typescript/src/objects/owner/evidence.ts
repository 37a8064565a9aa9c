/** Collects the causes and the stack of an error, which are stored for operators. A caller never gets them. */

import { inspect } from "node:util";
import type { Evidence } from "../wire.js";

const MAX_ERROR_LENGTH = 1000;
const MAX_CAUSES = 8;
const MAX_CAUSE_LENGTH = 500;
const MAX_TRACEBACK_LENGTH = 8000;
/** The most causes that are followed. A `cause` that is a getter could make an endless chain. */
const MAX_DEPTH = 100;

/** The type and the text of `error`. */
export function summaryOf(error: unknown): string {
  try {
    const text = error instanceof Error ? `${error.name}: ${error.message}` : inspect(error);
    return text.slice(0, MAX_ERROR_LENGTH).toWellFormed();
  } catch {
    return "reading the text of the error threw another";
  }
}

/** Other properties of an error are left out, since they often hold a request with its credentials. */
export function evidenceOf(error: unknown): Evidence {
  try {
    // Of a long chain, keep the first causes and the root cause.
    const causes = causesOf(error).filter((_, at, all) => at < MAX_CAUSES - 1 || at === all.length - 1);
    const stacks = [error, ...causes].flatMap((it) => (it instanceof Error && it.stack ? [it.stack] : []));
    return {
      causes: causes.map((it) => textOf(it).slice(0, MAX_CAUSE_LENGTH).toWellFormed()),
      traceback: bothEnds(stacks.join("\nCaused by: ")).toWellFormed() || undefined,
    };
  } catch {
    // A getter of the error has thrown. The holder must get an answer all the same.
    return { traceback: "reading the causes of the error threw another" };
  }
}

function causesOf(error: unknown): unknown[] {
  const chain = new Set([error]);
  // The loop also visits the causes that it adds, and the set ends a cycle.
  for (const link of chain) {
    const cause = causeOf(link);
    if (cause !== undefined && cause !== null && chain.size < MAX_DEPTH) chain.add(cause);
  }
  return [...chain].slice(1);
}

function causeOf(error: unknown): unknown {
  if (error instanceof AggregateError) return error.cause ?? error.errors[0];
  return error instanceof Error ? error.cause : undefined;
}

function textOf(cause: unknown): string {
  if (cause instanceof Error) return String(cause).replace(/^Error: /, "");
  return typeof cause === "string" ? cause : inspect(cause, { depth: 0, breakLength: Infinity });
}

function bothEnds(text: string): string {
  const half = MAX_TRACEBACK_LENGTH / 2;
  return text.length <= MAX_TRACEBACK_LENGTH ? text : `${text.slice(0, half)}…${text.slice(-half)}`;
}
