/**
 * Reports turns that take long to the holder, so that operators can see them.
 *
 * A timer looks through the accesses that are under way, so the turns themselves pay nothing for this.
 */

import { unscoped } from "../../core/scope.js";
import type { LongTurn } from "../wire.js";
import type { OwnerContext } from "./context.js";

const REPORT_EVERY_MS = 1000;
const LONG_MS = 1000;
const MAX_TURNS = 32;

export class LongTurns {
  readonly #context: OwnerContext;
  #timer: NodeJS.Timeout | undefined;
  #hasReportedAny = false;

  constructor(context: OwnerContext) {
    this.#context = context;
  }

  start(): void {
    this.#timer ??= unscoped(() => setInterval(() => this.#report(), REPORT_EVERY_MS).unref());
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #report(): void {
    const turns = this.#find();
    // One empty report tells the holder that the earlier long turns have ended.
    if (turns.length > 0 || this.#hasReportedAny) this.#context.store.tell({ type: "long_turns", turns });
    this.#hasReportedAny = turns.length > 0;
  }

  #find(): LongTurn[] {
    const now = this.#context.steadyClock();
    const turns: LongTurn[] = [];
    for (const { accesses } of this.#context.shards.values()) {
      for (const { began, object, run } of accesses) {
        const ms = Math.floor(now - began);
        if (ms < LONG_MS) continue;
        const waiting = new Set([...object.queue, ...(object.backlog ?? [])]).size - 1;
        turns.push({ ...object.address, ms, waiting, method: run?.line.method });
      }
    }
    return turns.sort((a, b) => b.ms - a.ms).slice(0, MAX_TURNS);
  }
}
