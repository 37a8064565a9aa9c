/**
 * Reports to the holder what this process runs, so that the holder can name what blocks it (C9), and blame the key that
 * stops it (C10). It decides nothing itself.
 *
 * A "step" is code that runs without waiting. The "mark" names the work whose first step is running, and outlives a
 * crash. A "sample" is one look at a blocked event loop, and covers later steps too.
 *
 * Until a holder has offered its file, this only keeps track of whose code runs.
 */

import { executionAsyncId, executionAsyncResource } from "node:async_hooks";
import { describe } from "../errors.js";
import { asCode, currentCode, currentScope, inHeldShardAs, unscoped } from "../scope.js";
import type { Logger } from "../service.js";
import { type BegunCode, type Code, workOf } from "./code.js";
import { DebuggerCheck } from "./debugger.js";
import { type Running, RunningFile } from "./file.js";
import { canInterrupt, Interrupter } from "./interrupter.js";
import { isShortOfMemory } from "./memory.js";

const BEAT_EVERY_MS = 200;
/** In a series, like steps share a mark for this long. An older mark could make them look like one long step. */
const SHARED_MARK_MS = 10;
const MAX_REQUEST_KEY_LENGTH = 256;

export class Watch {
  readonly #logger: Logger;
  readonly #debugger = new DebuggerCheck();
  #file: RunningFile | undefined;
  #interrupter: Interrupter | undefined;
  #beats: NodeJS.Timeout | undefined;
  #runs = 0;
  /** The innermost code whose first step is running. */
  #stepping: BegunCode | undefined;
  /** The code that the file's mark names, and since when. */
  #marked: Code | undefined;
  #markedAt = 0;
  /** Whether a series is running, and none of its steps. */
  #isInSeries = false;
  #hasWarned = false;

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  /** Begins to report in the file at `path`. If that is not possible, it warns, and the application runs without. */
  start(path: string): void {
    this.stop();
    try {
      this.#file = new RunningFile(path, this.#warn);
      this.#beats = unscoped(() => setInterval(() => this.#beat(), BEAT_EVERY_MS).unref());
      this.#beat();
      process.on("uncaughtExceptionMonitor", this.#onUncaught);

      // The holder then has only the marks.
      if (!canInterrupt()) return;
      this.#interrupter = new Interrupter((stack) => this.#sample(stack), this.#warn);
      this.#debugger.load().catch(this.#warn);
    } catch (error) {
      this.#warn(error);
    }
  }

  stop(): void {
    clearInterval(this.#beats);
    process.off("uncaughtExceptionMonitor", this.#onUncaught);
    this.#interrupter?.stop();
    this.#interrupter = undefined;
    this.#mark(undefined);
    this.#file?.close();
    this.#file = undefined;
  }

  /** Runs `step` as the first step of `code`. With an `actor`, the step belongs to no request or turn. */
  run<T>(code: Code, step: () => T, actor?: object): T {
    const lifetime = code.owner ?? { isOver: false };
    const begun: BegunCode = { code, run: ++this.#runs, lifetime, watch: this };
    const outer = this.#stepping;
    const isInSeries = this.#isInSeries;
    this.#stepping = begun;
    this.#isInSeries = false;
    this.#mark(begun);

    let result: T | undefined;
    let keepsMark = false;
    try {
      result = actor ? inHeldShardAs(actor, begun, step) : asCode(begun, step);
      // After an error, the application's logger runs next.
      keepsMark = isInSeries;
      return result;
    } finally {
      this.#stepping = outer;
      this.#isInSeries = isInSeries;
      if (!keepsMark) this.#mark(outer);

      if (!code.owner) {
        const end = (): void => {
          lifetime.isOver = true;
        };
        if (result instanceof Promise) result.then(end, end);
        else end();
      }
    }
  }

  /**
   * Runs a "series": steps with none of the application's code between them. The mark is cleared only after the last,
   * which spares writes.
   */
  series<T>(steps: () => T): T {
    const isInSeries = this.#isInSeries;
    this.#isInSeries = true;
    try {
      return steps();
    } finally {
      this.#isInSeries = isInSeries;
      this.#mark(this.#stepping);
    }
  }

  #mark(begun: BegunCode | undefined): void {
    const file = this.#file;
    if (!file) return;

    if (!begun || !workOf(begun.code)) {
      if (this.#marked) file.clearMark();
      this.#marked = undefined;
      return;
    }

    const now = performance.now();
    if (this.#marked && isAlike(this.#marked, begun.code) && now - this.#markedAt < SHARED_MARK_MS) return;
    file.setMark(begun.run, begun.code);
    this.#marked = begun.code;
    this.#markedAt = now;
  }

  #beat(): void {
    this.#interrupter?.beat();
    this.#file?.setShortOfMemory(isShortOfMemory());
  }

  /** It runs in the middle of the blocking code. */
  #sample(stack: string | undefined): void {
    const mayBlame = !this.#debugger.mayBeHolding();
    const begun = currentCode();
    const running = begun && this.#runningOf(begun, mayBlame);
    const request = currentScope()?.key?.slice(0, MAX_REQUEST_KEY_LENGTH);
    this.#file?.setShortOfMemory(isShortOfMemory());
    this.#file?.writeSample({ running, request, stack });
  }

  #runningOf(begun: BegunCode, mayBlame: boolean): Running {
    const { kind, key, name } = begun.code;
    const work = mayBlame && begun.watch === this ? workOf(begun.code) : undefined;
    if (begun === this.#stepping) return { run: begun.run, kind, key, name, work };

    // A socket keeps the context of the code that has opened it, but may serve all keys, as that of a pool does.
    const resource = executionAsyncResource();
    const isOwn = !begun.lifetime.isOver && !("getAsyncId" in resource);
    // Each timer is a step of its own. Promises that never let the event loop turn are one.
    const run = resource instanceof Promise ? begun.run : executionAsyncId() || begun.run;
    return { run, kind, key, name, work: isOwn ? work : undefined };
  }

  /** Marks the work whose timer has thrown, if that ends the process. A rejected promise may be shared by many keys. */
  readonly #onUncaught = (_: unknown, origin: string): void => {
    const isHandled = process.listenerCount("uncaughtException") > 0 || process.hasUncaughtExceptionCaptureCallback();
    const begun = currentCode();
    if (isHandled || origin !== "uncaughtException" || !begun) return;
    if (this.#runningOf(begun, true).work) this.#mark(begun);
  };

  readonly #warn = (error: unknown): void => {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    this.#logger.warn(`leasehold: the log may not name what blocks or ends this process: ${describe(error)}`);
  };
}

function isAlike(one: Code, other: Code): boolean {
  return one.key === other.key && one.name === other.name && one.kind === other.kind && one.role === other.role;
}
