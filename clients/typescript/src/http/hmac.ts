/**
 * Checks an HMAC-SHA256 (RFC 2104) by two calls of `hash`.
 *
 * `createHmac` makes a native object for each message. In a busy server that costs three times as much.
 */

import { hash } from "node:crypto";

const BLOCK_BYTES = 64;
const DIGEST_BYTES = 32;
/** The keys change only when the cluster's tokens are replaced. */
const MAX_KEYS = 8;

/** Each begins with the padded key, and has room for what is hashed after it. */
interface Blocks {
  inner: Buffer;
  readonly outer: Buffer;
}

const blocksByKey = new Map<string, Blocks>();

/** Whether `hex` is the HMAC of `text`, each of whose characters is one byte. */
export function isHmacOf(hex: string, key: string, text: string): boolean {
  const blocks = blocksByKey.get(key) ?? addKey(key);
  const length = BLOCK_BYTES + text.length;
  if (blocks.inner.length < length) blocks.inner = Buffer.concat([blocks.inner], length);

  blocks.inner.write(text, BLOCK_BYTES, "latin1");
  blocks.outer.write(hash("sha256", blocks.inner.subarray(0, length), "binary"), BLOCK_BYTES, "latin1");
  return isEqual(hash("sha256", blocks.outer), hex);
}

function addKey(key: string): Blocks {
  const bytes = Buffer.from(key);
  const padded = Buffer.concat([bytes.length > BLOCK_BYTES ? hash("sha256", bytes, "buffer") : bytes], BLOCK_BYTES);
  const blocks = {
    inner: Buffer.from(padded.map((byte) => byte ^ 0x36)),
    outer: Buffer.concat([padded.map((byte) => byte ^ 0x5c)], BLOCK_BYTES + DIGEST_BYTES),
  };

  if (blocksByKey.size === MAX_KEYS) blocksByKey.clear();
  blocksByKey.set(key, blocks);
  return blocks;
}

/** Takes the same time wherever the texts differ. */
function isEqual(own: string, shown: string): boolean {
  let difference = own.length ^ shown.length;
  for (let at = 0; at < own.length; at++) difference |= own.charCodeAt(at) ^ shown.charCodeAt(at);
  return difference === 0;
}
