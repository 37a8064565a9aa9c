/**
 * Calls a function on the main thread while its event loop is blocked.
 *
 * A worker thread notices that the loop's beats have stopped. It then has the inspector call the function, which needs
 * no port. V8 does that in the middle of the running code, in its async context, and lets that code go on afterwards.
 * It cannot while native code runs.
 */

import { randomUUID } from "node:crypto";
import { isMainThread, Worker, type WorkerOptions } from "node:worker_threads";

const LOOK_EVERY_MS = 250;
/** The looks without a beat after which the loop counts as blocked. A pause of the process is only one look. */
const BLOCKED_AFTER_LOOKS = 2;
const MAX_FRAMES = 20;
const MAX_FRAME_LENGTH = 250;
/** The places in the memory that both threads share. */
const HAS_BEATEN = 0;
const IS_ASKING = 1;

/**
 * The worker's program is text, so that a bundler needs no further file, and adds none of its helpers.
 *
 * A session is kept for no longer than its question, because a process that exits would wait for it.
 */
const PROGRAM = `
const { Session } = require("node:inspector");
const { shared, expression } = require("node:worker_threads").workerData;
let quietLooks = 0;
setInterval(() => {
  quietLooks = Atomics.exchange(shared, ${HAS_BEATEN}, 0) ? 0 : quietLooks + 1;
  if (quietLooks < ${BLOCKED_AFTER_LOOKS} || Atomics.exchange(shared, ${IS_ASKING}, 1)) return;
  const session = new Session();
  session.connectToMainThread();
  session.post("Runtime.evaluate", { expression, silent: true, disableBreaks: true });
  session.disconnect();
}, ${LOOK_EVERY_MS});`;

const WORKER_OPTIONS: WorkerOptions = {
  eval: true,
  // Without the application's flags and variables, the worker does not load its instrumentation again.
  execArgv: [],
  env: {},
  // Otherwise Node.js pipes them into the application's streams.
  stdout: true,
  stderr: true,
  resourceLimits: { maxYoungGenerationSizeMb: 1, maxOldGenerationSizeMb: 16 },
};

/**
 * The inspector can interrupt only the main thread. Under the permission model the main thread has no inspector, and
 * Node.js aborts if a worker connects to it.
 */
export function canInterrupt(): boolean {
  return isMainThread && !("permission" in process);
}

export class Interrupter {
  readonly #shared = new Int32Array(new SharedArrayBuffer(2 * Int32Array.BYTES_PER_ELEMENT));
  /** The inspector reaches only what is global. */
  readonly #name = `leasehold.${randomUUID()}`;
  readonly #worker: Worker;

  /**
   * Make it only if `canInterrupt`. `onBlocked` gets the stack of the blocking code, and is called four times a
   * second at most.
   */
  constructor(onBlocked: (stack: string | undefined) => void, onError: (error: unknown) => void) {
    const workerData = { shared: this.#shared, expression: `globalThis[Symbol.for("${this.#name}")]()` };
    this.#worker = new Worker(PROGRAM, { ...WORKER_OPTIONS, workerData });
    this.#worker.on("error", onError).unref();

    const interrupt = (): void => {
      try {
        onBlocked(stackBelow(interrupt));
      } catch (error) {
        // The logger may be the very code that is interrupted.
        setImmediate(onError, error);
      } finally {
        Atomics.store(this.#shared, IS_ASKING, 0);
      }
    };
    Object.defineProperty(globalThis, Symbol.for(this.#name), { value: interrupt, configurable: true });
  }

  /** Shows that the event loop runs. Call it more often than the worker looks. */
  beat(): void {
    Atomics.store(this.#shared, HAS_BEATEN, 1);
  }

  stop(): void {
    void this.#worker.terminate();
    Reflect.deleteProperty(globalThis, Symbol.for(this.#name));
  }
}

/** The frames of the code that `interrupt` has interrupted, from the innermost that has a place in a file. */
function stackBelow(interrupt: () => void): string | undefined {
  const trace: { stack?: unknown } = {};
  const { stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", MAX_FRAMES);
  Error.captureStackTrace(trace, interrupt);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);

  // The first line is the heading, and the second the inspector's expression.
  const [, , ...lines] = String(trace.stack).split("\n");
  const frames = lines.map((line) => line.trim().replace("at ", "").slice(0, MAX_FRAME_LENGTH));
  const first = frames.findIndex((frame) => !frame.endsWith("(<anonymous>)"));
  return first < 0 ? undefined : frames.slice(first).join("\n");
}
