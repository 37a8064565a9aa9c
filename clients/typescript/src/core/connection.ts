/** One connection to a holder's Unix socket. Both sides send one JSON message in each line. */

import { createConnection, type Socket } from "node:net";
import { LeaseholdError } from "./errors.js";
import { Deferred } from "./waiting.js";
import { decode, encode, type Incoming, MAX_LINE_BYTES } from "./wire.js";

export const HELLO_WITHIN_MS = 10_000;
const NEWLINE = 10;

export class Connection<Line = Incoming> {
  readonly socket: Socket;
  /** Fulfilled when the connection has closed, with the first error. */
  readonly closed = new Deferred<Error | undefined>();
  readonly #receive: (message: Line) => void;
  readonly #maxLineBytes: number;
  /** The chunks of a line whose end has not arrived yet. */
  #partial: Buffer[] = [];
  #partialBytes = 0;

  /** If `receive` throws, the connection closes with that error. */
  constructor(path: string, receive: (message: Line) => void, maxLineBytes = MAX_LINE_BYTES) {
    this.#maxLineBytes = maxLineBytes;
    this.#receive = receive;
    this.socket = createConnection({ path });
    this.socket.on("error", (error) => this.closed.resolve(error));
    this.socket.on("close", () => this.closed.resolve(undefined));
    this.socket.on("data", (chunk) => {
      try {
        this.#read(chunk);
      } catch (error) {
        this.socket.destroy(error as Error);
      }
    });
  }

  /** Returns `false` if the line is dropped, because the holder has stopped reading. */
  write(message: object): boolean {
    if (!this.socket.writable || this.socket.writableLength > this.#maxLineBytes) return false;
    this.socket.write(`${encode(message)}\n`);
    return true;
  }

  /** Delivers each line that `chunk` completes, and keeps the rest. */
  #read(chunk: Buffer): void {
    const lastNewline = chunk.lastIndexOf(NEWLINE);

    // A socket's chunk is far shorter than the limit, so only its first line can be too long.
    const firstLineBytes = this.#partialBytes + (lastNewline < 0 ? chunk.length : chunk.indexOf(NEWLINE));
    if (firstLineBytes > this.#maxLineBytes) throw new LeaseholdError("BAD_LINE", "the holder's line is too long");

    if (lastNewline >= 0) {
      const whole = this.#partialBytes > 0 ? Buffer.concat([...this.#partial, chunk]) : chunk;
      const lines = whole.toString("utf8", 0, this.#partialBytes + lastNewline).split("\n");
      this.#partial = [];
      this.#partialBytes = 0;
      for (const line of lines) {
        if (!this.socket.destroyed) this.#receive(decode(line));
      }
    }

    if (lastNewline + 1 === chunk.length) return;
    this.#partial.push(chunk.subarray(lastNewline + 1));
    this.#partialBytes += chunk.length - lastNewline - 1;
  }
}
