/**
 * Tells the holder how blocks and the steps of live objects end, and what each live object has in memory.
 *
 * The holder sees methods and tasks itself, but not these. It keeps them for the operator's page. They are reported
 * once a second, so a block or a message that succeeds only increments a counter.
 */

import { unscoped } from "../../core/scope.js";
import type { Store } from "../store.js";
import type { InstanceEnd, LiveChange, StepEnds, StepError } from "../wire.js";
import { evidenceOf, summaryOf } from "./evidence.js";
import type { LiveCounts } from "./metrics.js";

const REPORT_EVERY_MS = 1000;
/** The most errors of one step in one report. */
export const MAX_ERRORS = 5;
const MAX_OBJECTS_IN_LINE = 1000;
const MAX_KEY_LENGTH = 1024;

/** How the blocks of a kind, or one step of its live objects, have ended since the last report. */
export class Tally {
  succeeded = 0;
  rejected = 0;
  #failed = 0;
  #errors: StepError[] = [];
  readonly #kind: string;
  readonly #step: string;

  constructor(kind: string, step: string) {
    this.#kind = kind;
    this.#step = step;
  }

  fail(key: string, error: unknown): void {
    this.#failed++;
    if (this.#errors.length >= MAX_ERRORS) return;

    // A block may have failed before its key was checked.
    const shown = typeof key === "string" ? key.slice(0, MAX_KEY_LENGTH).toWellFormed() : "";
    this.#errors.push({ key: shown, error: summaryOf(error), causes: [], ...evidenceOf(error) });
  }

  /** Returns what was counted, if anything, and begins anew. */
  take(): StepEnds | undefined {
    const { succeeded, rejected } = this;
    const failed = this.#failed;
    if (succeeded + rejected + failed === 0) return undefined;

    const errors = this.#errors;
    this.succeeded = 0;
    this.rejected = 0;
    this.#failed = 0;
    this.#errors = [];
    return { kind: this.#kind, step: this.#step, succeeded, rejected, failed, errors };
  }
}

export class Figures {
  readonly #store: Store;
  readonly #tallies: Tally[] = [];
  /** By kind and key: the objects that have an instance or a connection, and those of `#changed`. */
  readonly #live = new Map<string, LiveChange>();
  /** The objects that have changed since the last report. */
  readonly #changed = new Set<LiveChange>();
  readonly #liveKinds: string[] = [];
  /** How many of them this connection was told of. */
  #toldKinds = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(store: Store) {
    this.#store = store;
  }

  /** The step of blocks is "open". */
  addTally(kind: string, step: string): Tally {
    const tally = new Tally(kind, step);
    this.#tallies.push(tally);
    return tally;
  }

  addLiveKind(kind: string): void {
    this.#liveKinds.push(kind);
  }

  /** Adds to the number of an object's instances or connections. */
  countLive(kind: string, key: string, what: keyof LiveCounts, more: number): void {
    this.#change(kind, key, (object) => {
      object[what] += more;
    });
  }

  noteEnd(kind: string, key: string, end: InstanceEnd): void {
    this.#change(kind, key, (object) => {
      object.ended = end;
    });
  }

  /** Reports until `stop`. The holder of a new connection knows no instances, so the first report has all. */
  start(): void {
    this.#timer ??= unscoped(() => setInterval(() => this.#report(), REPORT_EVERY_MS).unref());
    for (const object of this.#live.values()) this.#changed.add(object);
    this.#toldKinds = 0;
    this.#store.tell({ type: "figures" });
    this.#report();
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #change(kind: string, key: string, change: (object: LiveChange) => void): void {
    const name = nameOf(kind, key);
    const object = this.#live.get(name) ?? { kind, key, instances: 0, connections: 0 };
    this.#live.set(name, object);
    change(object);

    // While nothing is reported, no change is kept, so that they cannot pile up.
    if (this.#timer) this.#changed.add(object);
    else this.#settle(object);
  }

  #report(): void {
    if (this.#toldKinds < this.#liveKinds.length) {
      this.#store.tell({ type: "figures", live_kinds: this.#liveKinds.slice(this.#toldKinds) });
      this.#toldKinds = this.#liveKinds.length;
    }

    for (const tally of this.#tallies) {
      const ends = tally.take();
      if (ends) this.#store.tell({ type: "figures", ends: [ends] });
    }

    const changed = [...this.#changed];
    for (let first = 0; first < changed.length; first += MAX_OBJECTS_IN_LINE) {
      const live = changed.slice(first, first + MAX_OBJECTS_IN_LINE).map((object) => ({ ...object }));
      this.#store.tell({ type: "figures", live });
    }
    for (const object of changed) this.#settle(object);
  }

  /** Forgets what needs no report any more. */
  #settle(object: LiveChange): void {
    this.#changed.delete(object);
    object.ended = undefined;
    if (object.instances === 0 && object.connections === 0) this.#live.delete(nameOf(object.kind, object.key));
  }
}

/** A kind has no slash. */
function nameOf(kind: string, key: string): string {
  return `${kind}/${key}`;
}
