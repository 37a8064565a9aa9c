/** The work that is held, because it has stopped processes (C10). The holder lists it, and itself refuses methods. */

import { IS_HELD, ObjectError } from "../errors.js";
import type { Address, HeldWork } from "../wire.js";

const WORDS = { open: "its block of open", live: "its live instance" };

/** The refusal of held work. It is no failure of the application. */
export class Held extends ObjectError {}

export class Holds {
  #held = new Set<string>();

  replace(held: readonly HeldWork[]): void {
    this.#held = new Set(held.map(({ kind, key, work }) => `${work} ${kind} ${key}`));
  }

  /** Whether any method of the object is held. */
  hasMethod({ kind, key }: Pick<Address, "kind" | "key">): boolean {
    return this.#held.size > 0 && this.#held.has(`method ${kind} ${key}`);
  }

  /** Throws if `work` is held. The list is current only once the object's row is loaded. */
  check({ kind, key }: Address, work: keyof typeof WORDS): void {
    if (this.#held.size === 0 || !this.#held.has(`${work} ${kind} ${key}`)) return;
    const message = `${kind} ${JSON.stringify(key)}: ${WORDS[work]} ${IS_HELD}`;
    throw new Held("OVERLOADED", message).withFacts({ held: true });
  }
}
