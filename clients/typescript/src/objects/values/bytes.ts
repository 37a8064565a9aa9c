/**
 * Carries bytes inside JSON, as an object with one key, the "tag", whose value is Base64.
 *
 * A user's own object may happen to have that form. To tell it from bytes, its key is then spelled with a JSON escape
 * (`\u0024` for `$`), which is still the same JSON. `JSON.parse` and `JSON.stringify` lose that spelling, so inside
 * this process a random prefix on the value, the "mark", stands for the escape.
 */

import { randomUUID } from "node:crypto";
import { types } from "node:util";

const TAG = "$leasehold:bytes";
const ESCAPED = '"\\u0024leasehold:bytes":"';
/** The prefix that stands for the escape. It never leaves the process. */
const MARK = `!${randomUUID()}`;
const MARKED = `"${TAG}":"${MARK}`;

export function escapesToMarks(text: string): string {
  return text.replaceAll(`{${ESCAPED}`, () => `{${MARKED}`);
}

export function marksToEscapes(text: string): string {
  return text.replaceAll(MARKED, ESCAPED);
}

export function toBase64(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("base64");
}

export function fromBase64(text: string): Uint8Array {
  // Copy the bytes, because a small `Buffer` shares its memory with others.
  return new Uint8Array(Buffer.from(text, "base64"));
}

/**
 * Copies `value`, with tags for its bytes and marks on objects that only look like tags. A replacer function for
 * `JSON.stringify` cannot do this, because a `Buffer`'s `toJSON` runs first and turns it into numbers.
 */
export function tagBytes(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (types.isUint8Array(value)) return { [TAG]: toBase64(value) };
  if (Array.isArray(value)) return value.map(tagBytes);
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") return value;
  if (bytesIn(value)) return { [TAG]: MARK + (value as { [TAG]: string })[TAG] };
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [name, tagBytes(field)]));
}

/** Like `JSON.parse`, and turns each tag back into bytes. */
export function parseWithBytes(text: string): unknown {
  return text.includes(TAG) ? JSON.parse(escapesToMarks(text), (_, value) => untag(value)) : JSON.parse(text);
}

function untag(value: { [TAG]?: unknown } | null): unknown {
  const text = value?.[TAG];
  if (typeof text === "string" && text.startsWith(MARK)) return { ...value, [TAG]: text.slice(MARK.length) };
  return bytesIn(value) ?? value;
}

/** The bytes for which `value` stands, if `tagBytes` could have written it. */
export function bytesIn(value: unknown): Uint8Array | undefined {
  const text = (value as { [TAG]?: unknown } | null)?.[TAG];
  if (typeof text !== "string") return undefined;

  const fields = Object.values(value as object).filter((it) => it !== undefined);
  if (fields.length > 1) return undefined;

  const bytes = fromBase64(text);
  return toBase64(bytes) === text ? bytes : undefined;
}
