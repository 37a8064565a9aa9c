/**
 * One connection to a holder that carries the lines about objects.
 *
 * The lines of one iteration of the event loop are written together. If too much is unsent, requests are refused.
 */

import { Connection } from "../core/connection.js";
import { LeaseholdError } from "../core/errors.js";
import { encode, type Hello, VERSION } from "../core/wire.js";
import type { Write } from "./store.js";
import type { Incoming, Outgoing } from "./wire.js";

const MAX_LINE_BYTES = 32 * 1024 * 1024;
const MAX_UNSENT_LENGTH = 256 * 1024 * 1024;
/** The lines that are sent even when too much is unsent, because nothing would send them again if they were dropped. */
const NOTICES = new Set<Outgoing["type"]>([
  "alarms",
  "alarm_done",
  "cache_dropped",
  "ran",
  "called",
  "peeked",
  "abandon",
  "long_turns",
  "figures",
  "task",
  "time_used",
  "emit",
  "attempt_done",
  "tables",
  "derived",
]);

/** This process's end of the connection. */
export interface Endpoint {
  /** Throws if the holder must not be used. */
  checkGreeting?(greeting: Hello): void;
  connect(write: Write): void;
  receive(line: Exclude<Incoming, Hello>): void;
}

export class Channel {
  /** Fulfilled when the connection has closed, with the first error. */
  readonly closed: Promise<Error | undefined>;
  readonly #connection: Connection<Incoming>;
  /** The lines of this iteration of the event loop. They are written together. */
  #batch = "";

  /** `hello` has the fields of the first line, apart from its type and version. */
  constructor(path: string, hello: object, helloWithinMs: number, endpoint: Endpoint) {
    const helloTimer = setTimeout(() => this.close(new Error("it does not answer")), helloWithinMs);
    const receive = (line: Incoming): void => {
      if (line.type === "error" && line.to === undefined) throw new LeaseholdError(line.code, line.message);
      if (line.type === "hello") {
        clearTimeout(helloTimer);
        endpoint.checkGreeting?.(line);
        endpoint.connect((outgoing) => this.#write(outgoing));
      } else {
        endpoint.receive(line);
      }
    };

    this.#connection = new Connection(path, receive, MAX_LINE_BYTES);
    this.#connection.write({ type: "hello", version: VERSION, ...hello });
    this.closed = this.#connection.closed.promise.finally(() => clearTimeout(helloTimer));
  }

  close(error?: Error): void {
    // Send the last lines first. They may answer runs whose hand-over has just ended.
    this.#flush();
    this.#connection.socket.destroy(error);
  }

  #write(line: Outgoing): boolean {
    const unsent = this.#batch.length + this.#connection.socket.writableLength;
    if (unsent > MAX_UNSENT_LENGTH && !NOTICES.has(line.type)) return false;

    if (this.#batch === "") setImmediate(() => this.#flush());
    this.#batch += `${stringify(line)}\n`;
    return true;
  }

  #flush(): void {
    const { socket } = this.#connection;
    if (this.#batch !== "" && socket.writable) socket.write(this.#batch);
    this.#batch = "";
  }
}

/**
 * Encodes a line. `JSON.stringify` is faster than `encode`, so it is used unless the line has an integer that is too
 * long for a `number`.
 */
export function stringify(line: Outgoing): string {
  if (line.type === "long_turns") {
    const turns = line.turns.map((turn) => encode({ ...turn, epoch: BigInt(turn.epoch) }));
    return `{"type":"long_turns","line":${line.line},"turns":[${turns.join(",")}]}`;
  }

  if (!("epoch" in line)) return JSON.stringify(line);
  const version = line.type === "commit" ? line.version : undefined;
  if (typeof line.epoch !== "string" && typeof version !== "string") return JSON.stringify(line);
  return encode({ ...line, epoch: BigInt(line.epoch), version: version && BigInt(version) });
}
