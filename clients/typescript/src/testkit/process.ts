/**
 * Runs `shard-executor testkit`, which all testkits of this process share.
 *
 * A request blocks until its response has come. Node.js cannot block on the pipes that `spawn` makes, so named pipes
 * take their place. The holder ends when its input closes, at the latest with this process.
 */

import { execFileSync, spawn } from "node:child_process";
import { closeSync, mkdtempSync, openSync, readSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { cannotStart, executorProgram, type Installation } from "../core/child.js";
import { describe, LeaseholdError } from "../core/errors.js";
import { encode } from "../core/wire.js";
import type { Request, Response } from "./protocol.js";
import { keepLongIntegers } from "./sql.js";
import { Watchdog } from "./watchdog.js";

/** A request waits for no timer, so a holder that needs this long hangs. */
const ANSWER_WITHIN_MS = 60_000;
const NEWLINE = 10;
const CHUNK_BYTES = 64 * 1024;

let shared: HolderProcess | undefined;

export class HolderProcess {
  /** The clusters that the next request closes. */
  readonly closed: number[] = [];
  readonly #program: string;
  readonly #requests: number;
  readonly #responses: number;
  readonly #timeoutMs: number;
  readonly #watchdog: Watchdog;
  readonly #chunk = Buffer.alloc(CHUNK_BYTES);
  #hasAnswered = false;
  /** Why no further request can be made. */
  #failure: LeaseholdError | undefined;

  /** The running holder. One that has ended is replaced. */
  static shared(installation: Installation): HolderProcess {
    if (!shared || shared.#failure) shared = new HolderProcess(installation);
    return shared;
  }

  constructor(installation: Installation, timeoutMs = ANSWER_WITHIN_MS) {
    this.#program = executorProgram(installation);
    this.#timeoutMs = timeoutMs;
    const input = openPipe();
    const output = openPipe();
    this.#requests = input.writer;
    this.#responses = output.reader;

    // A detached holder outlives Ctrl-C, at which the application under test may still leave.
    const child = spawn(this.#program, ["testkit"], {
      detached: true,
      stdio: [input.reader, output.writer, "inherit"],
    });
    child.unref();
    closeSync(input.reader);
    closeSync(output.writer);

    if (child.pid === undefined) {
      // The event would report the same failure, but only after this has thrown.
      child.once("error", () => {});
      this.#closePipes();
      throw cannotStart(this.#program, "it is missing or not executable", installation);
    }
    this.#watchdog = new Watchdog(child.pid, timeoutMs);
  }

  ask(request: Request): Response {
    if (this.#failure) throw this.#failure;
    const line = `${encode({ ...request, closed: this.closed.splice(0) })}\n`;

    try {
      const text = this.#watchdog.watch(() => this.#roundTrip(line));
      const response: Response = JSON.parse(request.command?.type === "sql" ? keepLongIntegers(text) : text);
      this.#hasAnswered = true;
      return response;
    } catch (error) {
      this.#failure = this.#explain(error);
      this.#watchdog.stop();
      this.#closePipes();
      throw this.#failure;
    }
  }

  #roundTrip(line: string): string {
    writeFileSync(this.#requests, line);
    return this.#readLine();
  }

  /** Says why a request has failed with `error`. */
  #explain(error: unknown): LeaseholdError {
    const holder = `${this.#program}, the testkit's holder,`;
    if (this.#watchdog.hasKilled) {
      return new LeaseholdError("FAILED", `${holder} has not answered for ${this.#timeoutMs} ms, and was killed`);
    }
    if (this.#hasAnswered) return new LeaseholdError("FAILED", `${holder} has ended: ${describe(error)}`);

    const advice = "The testkit needs a shard-executor of the same release as this package";
    const message = `${this.#program} does not run the command testkit: ${describe(error)}. ${advice}`;
    return new LeaseholdError("UNSUPPORTED_VERSION", message);
  }

  /** The holder writes nothing behind a response, so the line ends where a chunk does. */
  #readLine(): string {
    const chunks: Buffer[] = [];
    for (;;) {
      const length = readSync(this.#responses, this.#chunk);
      if (length === 0) throw new Error("it has closed its output");
      chunks.push(Buffer.from(this.#chunk.subarray(0, length)));
      if (this.#chunk[length - 1] === NEWLINE) return Buffer.concat(chunks).toString();
    }
  }

  #closePipes(): void {
    closeSync(this.#requests);
    closeSync(this.#responses);
  }
}

/** Opens both ends of a new pipe, and leaves no file. */
function openPipe(): { reader: number; writer: number } {
  const folder = mkdtempSync(join(tmpdir(), "leasehold-"));
  try {
    const path = join(folder, "pipe");
    // A test may have emptied the `PATH`.
    execFileSync("mkfifo", [path], { env: { PATH: `/usr/bin:/bin:${process.env.PATH}` } });

    // Opening one end would block until the other is open.
    const both = openSync(path, "r+");
    const pipe = { reader: openSync(path, "r"), writer: openSync(path, "w") };
    closeSync(both);
    return pipe;
  } finally {
    rmSync(folder, { recursive: true });
  }
}
