/** Records the live objects of one kind for the operator's page: how steps end, connections, and why instances end. */

import { summaryOf } from "../owner/evidence.js";
import type { Figures, Tally } from "../owner/figures.js";
import type { LiveCounts } from "../owner/metrics.js";
import type { InstanceEnd } from "../wire.js";
import { type Close, DELETED, isFailure, MOVED, STALE } from "./closing.js";
import type { Failure, Step } from "./reporter.js";

/** The page's name of each step. The check of a user belongs to the route, and `closeCode` only maps a code. */
const NAMES: Record<Step, string | undefined> = {
  load: "load",
  reload: "reload",
  save: "save",
  connect: "connect",
  message: "message",
  disconnect: "disconnect",
  event: "event",
  "a clean-up": "clean-up",
  accept: undefined,
  closeCode: undefined,
};

export type StepFailure = Failure & { readonly step: Step };

/** What is known about the end of an instance. */
export interface Ending {
  readonly close: Close;
  /** The error that has caused it, if any. */
  readonly failure: StepFailure | undefined;
  /** Whether the instance has stopped in order, and its shard stays. */
  readonly wasUnused: boolean;
}

export class LiveRecord {
  readonly #figures: Figures;
  readonly #kind: string;
  readonly #counts: LiveCounts;
  readonly #tallies = new Map<string, Tally>();

  /** @param counts The kind's numbers in the metrics. */
  constructor(figures: Figures, kind: string, counts: LiveCounts) {
    this.#figures = figures;
    this.#kind = kind;
    this.#counts = counts;
    figures.addLiveKind(kind);
    for (const [step, name] of Object.entries(NAMES)) if (name) this.#tallies.set(step, figures.addTally(kind, name));
  }

  count(key: string, what: keyof LiveCounts, more: number): void {
    this.#counts[what] += more;
    this.#figures.countLive(this.#kind, key, what, more);
  }

  /** A step that a move has interrupted is not counted. */
  stepEnded(key: string, step: Step, failure: Failure | undefined): void {
    const tally = this.#tallies.get(step);
    if (!tally) return;

    if (!failure) tally.succeeded++;
    else if (isFailure(failure.close)) tally.fail(key, failure.error);
    else if (failure.close !== MOVED) tally.rejected++;
  }

  instanceEnded(key: string, ending: Ending): void {
    this.#figures.noteEnd(this.#kind, key, described(ending));
    this.count(key, "instances", -1);
  }
}

function described({ close, failure, wasUnused }: Ending): InstanceEnd {
  if (failure && isFailure(failure.close)) {
    return { cause: "failed", step: NAMES[failure.step], error: summaryOf(failure.error) };
  }
  if (failure && failure.close !== MOVED) return { cause: "refused" };
  if (close === DELETED) return { cause: "deleted" };
  if (close === STALE) return { cause: "stale" };
  return { cause: wasUnused ? "idle" : "moved" };
}
