/** The messages of `y-websocket`. Each is a header, and as a rule bytes that follow their length. */

import * as decoding from "lib0/decoding";
import * as encoding from "lib0/encoding";
import { Rejected } from "../objects/errors.js";
import type { LiveData } from "../objects/live/api.js";

const HEADERS = {
  /** Asks for all that its sender lacks. */
  stateVector: [0, 0],
  /** Answers a state vector. */
  missingUpdates: [0, 1],
  update: [0, 2],
  presence: [1],
  /** Only a server sends it. Its body is a reason. */
  denied: [2, 0],
  /** It has no body. */
  presenceQuery: [3],
} as const;
const FROM_CLIENTS = ["stateVector", "missingUpdates", "update", "presence", "presenceQuery"] as const;

export interface Message {
  readonly header: (typeof FROM_CLIENTS)[number];
  readonly body: Uint8Array;
}

export function writeMessage(header: keyof typeof HEADERS, body: Uint8Array): Uint8Array {
  const encoder = encoding.createEncoder();
  for (const byte of HEADERS[header]) encoding.writeUint8(encoder, byte);
  encoding.writeVarUint8Array(encoder, body);
  return encoding.toUint8Array(encoder);
}

/** Throws unless a client may send `data`. */
export function readMessage(data: LiveData): Message {
  if (typeof data === "string") throw new RangeError("it is text");
  const header = FROM_CLIENTS.find((name) => HEADERS[name].every((byte, at) => data[at] === byte));
  if (!header) throw new RangeError("its header is unknown");

  const decoder = decoding.createDecoder(data.subarray(HEADERS[header].length));
  const body = header === "presenceQuery" ? new Uint8Array() : decoding.readVarUint8Array(decoder);
  checkEnd(decoder);
  return { header, body };
}

/** lib0 reads on beyond the end of its input, into whatever else shares that memory. */
export function checkEnd({ pos, arr }: decoding.Decoder): void {
  if (pos > arr.length) throw new RangeError("it is cut short");
  if (pos < arr.length) throw new RangeError("more bytes follow its end");
}

/** Turns an error of `read` into a refusal. */
export function refusingMalformed<R>(subject: string, read: () => R): R {
  try {
    return read();
  } catch (error) {
    // Yjs's own errors speak of its internals.
    const detail = error instanceof RangeError ? `: ${error.message}` : "";
    const message = `${subject} is not valid in Yjs's encoding V1, so it is damaged or in V2${detail}`;
    throw new Rejected(message, { code: "INVALID_UPDATE" });
  }
}
