/**
 * An operator's change of one object, such as a deletion. The holder makes the change. This executor only gives it the
 * key's turn, so that no turn runs beside it and the cache stays right.
 */

import type { OperationLine, Refusal, Verdict } from "../wire.js";
import type { Access } from "./access.js";
import { returned } from "./verdicts.js";

const DONE = returned("null");

export class Operation {
  readonly line: OperationLine;
  /** The operation's access to its object, once its shard has admitted it. */
  access: Access | undefined;
  /** Once the operation has `begun`, only the holder's answer ends it. */
  stage: "waiting" | "begun" | "answered" = "waiting";
  readonly #reply: (operation: Operation, verdict: Verdict) => void;

  /** `reply` sends the `ran` line. */
  constructor(line: OperationLine, reply: (operation: Operation, verdict: Verdict) => void) {
    this.line = line;
    this.#reply = reply;
  }

  /** Refuses the operation if it is still waiting. */
  interrupt(refusal: Refusal): void {
    if (this.stage === "waiting") this.answer(refusal);
  }

  answer(verdict = DONE): void {
    this.stage = "answered";
    this.#reply(this, verdict);
    this.access?.end();
  }
}
