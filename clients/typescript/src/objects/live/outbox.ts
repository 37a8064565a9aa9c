/**
 * The output that has passed the gate, and waits for one client (N6).
 *
 * A "burst" is what one release of the gate brings. The bound leaves out the largest burst, because no client can read
 * during one. So a history that is sent in many parts fits as well as one large message. For the same reason, a burst
 * goes on while the pacer holds the client's output back, until it is as large as the bound.
 */

import { inspect, types } from "node:util";
import type { LiveData } from "./api.js";

/** The most output that may wait for one client, apart from its largest burst. */
export const MAX_OUTPUT_BYTES = 16 * 1024 * 1024;

/** An outgoing message. It is encoded once, however many sockets get it. */
export class Message {
  readonly text: string | undefined;
  /** A copy, because the application may reuse its buffer while the message waits. */
  readonly bytes: Buffer;
  /** The message as a server's WebSocket frame, once a socket has needed that. */
  frame: Buffer | undefined;

  constructor(data: LiveData) {
    checkData(data);
    this.text = typeof data === "string" ? data : undefined;
    this.bytes = Buffer.from(data);
  }
}

export function checkData(data: unknown): void {
  if (typeof data === "string" || types.isUint8Array(data)) return;
  throw new TypeError(`data: ${inspect(data, { depth: 0 })} is not accepted; expected a string or a Uint8Array`);
}

/** A message, or the function of a `drain`, which is called once the socket has taken the messages before it. */
export type Item = Message | (() => void);

/** Those who have got items of the burst under way. The gate calls each at its end. */
export type Burst = { endBurst(): void }[];

export function sizeOf(item: Item): number {
  return typeof item === "function" ? 0 : item.bytes.length;
}

export class Outbox {
  bytes = 0;
  /** Whether items have been added since the last `endBurst`. */
  isInBurst = false;
  /** The oldest items, in reverse order, so that taking one moves no other. */
  #older: Item[] = [];
  #newer: Item[] = [];
  #burstBytes = 0;
  /** How much of the largest burst may still be waiting. */
  #largestBurstBytes = 0;

  add(item: Item): void {
    const size = sizeOf(item);
    this.#newer.push(item);
    this.bytes += size;
    this.#burstBytes += size;
    this.isInBurst = true;
  }

  /** Removes the oldest item. */
  take(): Item | undefined {
    if (this.#older.length === 0) {
      const empty = this.#older;
      this.#older = this.#newer.reverse();
      this.#newer = empty;
    }

    const item = this.#older.pop();
    if (item) this.bytes -= sizeOf(item);
    this.#burstBytes = 0;
    return item;
  }

  /**
   * Returns how many bytes count towards the bound.
   * @param underWay The bytes that have been taken, and are not yet written.
   * @param isHeldBack Whether the output waits for the pacer, and not for the client.
   */
  endBurst(underWay = 0, isHeldBack = false): number {
    const waiting = this.bytes + underWay;
    const earlierBurstBytes = Math.min(this.#largestBurstBytes, waiting - this.#burstBytes);
    this.#largestBurstBytes = Math.max(earlierBurstBytes, this.#burstBytes);
    if (!isHeldBack || this.#burstBytes >= MAX_OUTPUT_BYTES) this.#burstBytes = 0;
    this.isInBurst = false;
    return waiting - this.#largestBurstBytes;
  }

  clear(): void {
    this.#older = [];
    this.#newer = [];
    this.bytes = 0;
  }
}
