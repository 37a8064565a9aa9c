/** Bytes inside JSON: an object with one reserved key, whose value is Base64 (J9). */

import { types } from "node:util";

export const TAG = "$leasehold:bytes";

export function toBase64(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("base64");
}

export function fromBase64(text: string): Uint8Array {
  // A small `Buffer` shares its memory with others.
  return new Uint8Array(Buffer.from(text, "base64"));
}

/** A copy that has tags for bytes. A replacer would come too late: a `Buffer` first turns itself into numbers. */
export function tagBytes(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (types.isUint8Array(value)) return { [TAG]: toBase64(value) };
  if (Array.isArray(value)) return value.map(tagBytes);
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") return value;
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [name, tagBytes(field)]));
}

/** Like `JSON.parse`, with bytes for tags. */
export function parseWithBytes(text: string): unknown {
  return text.includes(TAG) ? JSON.parse(text, (_, value) => bytesIn(value) ?? value) : JSON.parse(text);
}

/** The bytes for which `value` stands, if `tagBytes` could have written it. */
export function bytesIn(value: unknown): Uint8Array | undefined {
  const text = (value as { [TAG]?: unknown } | null)?.[TAG];
  if (typeof text !== "string" || Object.values(value as object).filter((it) => it !== undefined).length > 1) return;
  const bytes = fromBase64(text);
  return toBase64(bytes) === text ? bytes : undefined;
}
