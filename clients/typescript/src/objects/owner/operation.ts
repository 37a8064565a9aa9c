/** An operator's change of one object. The holder makes it, and this executor only lends it the key's turn (U9). */

import type { OperationLine, Refusal, Verdict } from "../wire.js";
import type { Access } from "./access.js";
import { returned } from "./verdicts.js";

const DONE = returned("null");

export class Operation {
  readonly line: OperationLine;
  /** Set once its shard has admitted it. */
  access: Access | undefined;
  /** From `begun` on, only the holder's answer ends it. */
  stage: "waiting" | "begun" | "answered" = "waiting";
  readonly #reply: (operation: Operation, verdict: Verdict) => void;

  /** `reply` sends the `ran` line. */
  constructor(line: OperationLine, reply: (operation: Operation, verdict: Verdict) => void) {
    this.line = line;
    this.#reply = reply;
  }

  /** Refuses it if it waits. */
  interrupt(refusal: Refusal): void {
    if (this.stage === "waiting") this.answer(refusal);
  }

  answer(verdict = DONE): void {
    this.stage = "answered";
    this.#reply(this, verdict);
    this.access?.end();
  }
}
