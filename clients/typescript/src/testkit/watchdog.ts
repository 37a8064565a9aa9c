/**
 * Kills a holder that does not answer a request.
 *
 * The thread that asks is blocked until the response has come, and Node.js has no timeout for that. So a worker thread
 * watches it. Once the holder is killed, its pipes close, and the blocked thread goes on.
 */

import { Worker } from "node:worker_threads";

/** The worker counts its looks, and not the time. So a pause of the whole process is only one look. */
const LOOKS = 20;
/** The places in the memory that both threads share. The first has the number of the request under way, or 0. */
const REQUEST = 0;
const HAS_KILLED = 1;

/** The worker's program is text, so that a bundler needs no further file. */
const PROGRAM = `
const { shared, group, lookEveryMs } = require("node:worker_threads").workerData;
let lastRequest = 0;
let looks = 0;
const timer = setInterval(() => {
  const request = Atomics.load(shared, ${REQUEST});
  looks = request !== 0 && request === lastRequest ? looks + 1 : 0;
  lastRequest = request;
  if (looks < ${LOOKS}) return;
  clearInterval(timer);
  Atomics.store(shared, ${HAS_KILLED}, 1);
  process.kill(-group, "SIGKILL");
}, lookEveryMs);`;

export class Watchdog {
  readonly #shared = new Int32Array(new SharedArrayBuffer(2 * Int32Array.BYTES_PER_ELEMENT));
  readonly #worker: Worker;
  #requests = 0;

  /** @param group The holder's process group. If the holder has a wrapper script, both have its pipes. */
  constructor(group: number, timeoutMs: number) {
    const workerData = { shared: this.#shared, group, lookEveryMs: timeoutMs / LOOKS };
    // Without the test's flags and variables, the worker does not load its instrumentation again.
    this.#worker = new Worker(PROGRAM, { eval: true, execArgv: [], env: {}, stdout: true, stderr: true, workerData });
    this.#worker.unref();
  }

  get hasKilled(): boolean {
    return Atomics.load(this.#shared, HAS_KILLED) === 1;
  }

  /** Runs `request`, which blocks until the holder has answered or ended. */
  watch<T>(request: () => T): T {
    Atomics.store(this.#shared, REQUEST, ++this.#requests);
    try {
      return request();
    } finally {
      Atomics.store(this.#shared, REQUEST, 0);
    }
  }

  stop(): void {
    void this.#worker.terminate();
  }
}
