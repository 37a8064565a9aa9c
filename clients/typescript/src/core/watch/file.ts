/** The file in which the holder reads what this process runs. See "Say what runs" in docs/internals/holder.md. */

import { closeSync, openSync, unlinkSync, writeSync } from "node:fs";
import { isMainThread } from "node:worker_threads";
import { encode } from "../wire.js";
import type { Code, Work } from "./code.js";

const MEMORY_AT = 0;
const MARK_AT = 1;
const SAMPLE_AT = 8192;
/** Samples need no such field, because only the main thread takes them. */
const THREAD_OF_MARK = isMainThread ? "" : ',"off_main_thread":true';

/** The code of one key, as the holder reads it. */
export interface Running extends Pick<Code, "kind" | "key" | "name"> {
  readonly run: number;
  readonly work: Work | undefined;
}

export interface Sample {
  readonly running: Running | undefined;
  readonly request: string | undefined;
  readonly stack: string | undefined;
}

export class RunningFile {
  readonly #descriptor: number;
  readonly #onError: (error: unknown) => void;
  #isShortOfMemory = false;
  #samples = 0;

  /** Throws if the file cannot be opened. A write that fails goes to `onError`. */
  constructor(path: string, onError: (error: unknown) => void) {
    this.#descriptor = openSync(path, "r+");
    this.#onError = onError;
    unlinkSync(path);
  }

  setShortOfMemory(isShort: boolean): void {
    if (isShort === this.#isShortOfMemory) return;
    this.#isShortOfMemory = isShort;
    this.#write(isShort ? "!" : "-", MEMORY_AT);
  }

  /** Each call of a key pays for this, so it spares `encode`. Only a key can have characters to escape. */
  setMark(run: number, { kind, key, name, role }: Code): void {
    const names = `"kind":"${kind}","key":${JSON.stringify(key)},"name":"${name}"`;
    this.#write(`+{"run":${run},${names},"work":"${role}"${THREAD_OF_MARK}}\n`, MARK_AT);
  }

  clearMark(): void {
    this.#write("-", MARK_AT);
  }

  writeSample(sample: Sample): void {
    this.#write(`${encode({ number: ++this.#samples, ...sample })}\n`, SAMPLE_AT);
  }

  close(): void {
    closeSync(this.#descriptor);
  }

  #write(text: string, position: number): void {
    try {
      writeSync(this.#descriptor, text, position);
    } catch (error) {
      this.#onError(error);
    }
  }
}
