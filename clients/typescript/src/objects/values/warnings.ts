/** Logs the warnings about one kind, each topic only once. */

import type { Logger } from "../../core/service.js";

const MAX_TOPICS = 64;

export class Warnings {
  readonly #logger: Logger;
  readonly #kind: string;
  readonly #topics = new Set<string>();

  constructor(logger: Logger, kind: string) {
    this.#logger = logger;
    this.#kind = kind;
  }

  isNew(topic: string): boolean {
    return !this.#topics.has(topic);
  }

  /** Logs `message` if one of `topics` is new. */
  once(topics: readonly string[], message: string, key?: string): void {
    const known = this.#topics.size;
    for (const topic of topics) if (this.#topics.size < MAX_TOPICS) this.#topics.add(topic);
    if (this.#topics.size === known) return;
    this.#logger.warn(`leasehold: ${this.#kind}${key === undefined ? "" : ` ${JSON.stringify(key)}`}: ${message}`);
  }
}
