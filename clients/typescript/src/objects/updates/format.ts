/**
 * How a document's updates are stored in a log (N7). docs/live/documents.md describes the format.
 *
 * A "batch" is the updates of one save, or one snapshot. Each update is preceded by its length. A batch is cut into
 * "parts", which are entries with consecutive numbers. It counts only once its last part is stored.
 */

import { ObjectError } from "../errors.js";

export const UPDATES_LOG = "leasehold.updates";
export const MAX_UPDATE_BYTES = 64 * 1024 * 1024;
export const PART_BYTES = 512 * 1024;
const LENGTH_BYTES = 4;
/** Applying an update takes about as long as for this many more bytes of a snapshot. */
export const UPDATE_OVERHEAD = 32;
/** Reading the entry of a save takes about as long as for this many bytes of a snapshot. */
export const SAVE_OVERHEAD = 224;

export interface Part {
  /** Its share of the batch, in base64. */
  data: string;
  /** Its place in the batch. Default: 0. */
  part?: number;
  /** Whether another part follows. */
  more?: true;
  /** Whether the batch replaces all that is before it. */
  snapshot?: true;
}

/** What an update adds to the time of a load, in bytes of a snapshot. */
export function weightOf(update: Uint8Array): number {
  return update.length + UPDATE_OVERHEAD;
}

/** A copy of `update`, behind its length. */
export function frame(update: Uint8Array): Buffer {
  const framed = Buffer.allocUnsafe(LENGTH_BYTES + update.length);
  framed.writeUInt32BE(update.length);
  framed.set(update, LENGTH_BYTES);
  return framed;
}

/** The updates of a whole batch, whose first entry is `number`. Each has a buffer of its own. */
export function* unframe(batch: Buffer, number: number): Generator<Uint8Array> {
  let start = 0;
  while (start < batch.length) {
    if (start + LENGTH_BYTES > batch.length) throw damaged(number);
    const end = start + LENGTH_BYTES + batch.readUInt32BE(start);
    if (end > batch.length) throw damaged(number);

    yield new Uint8Array(batch.subarray(start + LENGTH_BYTES, end));
    start = end;
  }
}

export function makePart(bytes: Buffer, place: number, hasMore: boolean, isSnapshot: boolean): Part {
  const part: Part = { data: bytes.toString("base64") };
  if (place > 0) part.part = place;
  if (hasMore) part.more = true;
  if (isSnapshot) part.snapshot = true;
  return part;
}

/** Throws unless each field of the entry `number` has its type. */
export function checkPart(entry: unknown, number: number): Part {
  if (typeof entry !== "object" || entry === null) throw damaged(number);

  const { data, part = 0, more = false, snapshot = false } = entry as Record<string, unknown>;
  const isPlace = typeof part === "number" && Number.isInteger(part) && part >= 0;
  const hasFlags = typeof more === "boolean" && typeof snapshot === "boolean";
  if (typeof data !== "string" || !isPlace || !hasFlags) throw damaged(number);
  return entry as Part;
}

/** The bytes of `data`, which is that field of the entry `number`. */
export function decodeData(data: string, number: number): Buffer {
  // Node.js skips whatever is not base64, so only the way back shows that nothing was lost.
  const bytes = Buffer.from(data, "base64");
  if (bytes.toString("base64") !== data) throw damaged(number);
  return bytes;
}

function damaged(number: number): ObjectError {
  const message = `log: entry ${number} of "${UPDATES_LOG}" holds no updates; restore it`;
  return new ObjectError("INVALID_STATE", message).withFacts({ field: "log" });
}
