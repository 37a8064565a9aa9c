/**
 * The hash XXH3, with 64 bits and seed 0, in plain JavaScript. It maps keys to shards where the faster native addon is
 * missing, as in a bundle. All constants and steps are those of the algorithm's specification.
 */

const SECRET = Buffer.from(
  "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221" +
    "b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8" +
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3c581a0fffa1363eb" +
    "170ddd51b7f0da49d316552629d4689e2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e",
  "hex",
);
const P1 = 0x9e3779b185ebca87n;
const P2 = 0xc2b2ae3d27d4eb4fn;
const P3 = 0x165667b19e3779f9n;
const LANES = [0xc2b2ae3dn, P1, P2, P3, 0x85ebca77c2b2ae63n, 0x85ebca77n, 0x27d4eb2f165667c5n, 0x9e3779b1n];

const wrap = (value: bigint): bigint => BigInt.asUintN(64, value);
const u32 = (bytes: Buffer, at: number): bigint => BigInt(bytes.readUInt32LE(at));
const u64 = (bytes: Buffer, at: number): bigint => bytes.readBigUInt64LE(at);
const secret = (at: number): bigint => u64(SECRET, at);
const xorShift = (value: bigint, by: bigint): bigint => wrap(value) ^ (wrap(value) >> by);
const rotate = (value: bigint, by: bigint): bigint => wrap(value << by) | (value >> (64n - by));
const fold = (product: bigint): bigint => wrap(product) ^ (product >> 64n);
const avalanche = (value: bigint): bigint => xorShift(xorShift(value, 37n) * 0x165667919e3779f9n, 32n);
const avalanche64 = (value: bigint): bigint => xorShift(xorShift(xorShift(value, 33n) * P2, 29n) * P3, 32n);

export function xxh3(key: string): bigint {
  const bytes = Buffer.from(key);
  if (bytes.length <= 16) return short(bytes);
  return bytes.length <= 240 ? medium(bytes) : long(bytes);
}

function short(bytes: Buffer): bigint {
  const { length } = bytes;
  if (length === 0) return avalanche64(secret(56) ^ secret(64));

  if (length <= 3) {
    const word = Buffer.of(bytes.readUInt8(length - 1), length, bytes.readUInt8(0), bytes.readUInt8(length >> 1));
    return avalanche64(u32(word, 0) ^ u32(SECRET, 0) ^ u32(SECRET, 4));
  }

  if (length <= 8) {
    const word = ((u32(bytes, 0) << 32n) | u32(bytes, length - 4)) ^ secret(8) ^ secret(16);
    const mixed = wrap((word ^ rotate(word, 49n) ^ rotate(word, 24n)) * 0x9fb21c651e98df25n);
    return xorShift((mixed ^ ((mixed >> 35n) + BigInt(length))) * 0x9fb21c651e98df25n, 28n);
  }

  const low = u64(bytes, 0) ^ secret(24) ^ secret(32);
  const lowSwapped = bytes.readBigUInt64BE(0) ^ SECRET.readBigUInt64BE(24) ^ SECRET.readBigUInt64BE(32);
  const high = u64(bytes, length - 8) ^ secret(40) ^ secret(48);
  return avalanche(BigInt(length) + lowSwapped + high + fold(low * high));
}

function mix(bytes: Buffer, at: number, secretAt: number): bigint {
  return fold((u64(bytes, at) ^ secret(secretAt)) * (u64(bytes, at + 8) ^ secret(secretAt + 8)));
}

function medium(bytes: Buffer): bigint {
  const { length } = bytes;
  let sum = BigInt(length) * P1;

  if (length <= 128) {
    for (let at = 0; at * 2 < length; at += 16) {
      sum += mix(bytes, at, at * 2) + mix(bytes, length - at - 16, at * 2 + 16);
    }
    return avalanche(sum);
  }

  for (let at = 0; at < 128; at += 16) sum += mix(bytes, at, at);
  sum = avalanche(sum);
  for (let at = 128; at + 16 <= length; at += 16) sum += mix(bytes, at, at - 125);
  return avalanche(sum + mix(bytes, length - 16, 119));
}

function long(bytes: Buffer): bigint {
  const lanes = Buffer.alloc(64);
  for (let [lane, sum] of LANES.entries()) {
    const stripe = (at: number, secretAt: number): bigint => {
      const keyed = u64(bytes, at + lane * 8) ^ secret(secretAt + lane * 8);
      return u64(bytes, at + (lane ^ 1) * 8) + (keyed & 0xffffffffn) * (keyed >> 32n);
    };

    for (let index = 0; (index + 1) * 64 < bytes.length; index++) {
      sum += stripe(index * 64, (index % 16) * 8);
      if (index % 16 === 15) sum = (xorShift(sum, 47n) ^ secret(128 + lane * 8)) * 0x9e3779b1n;
    }
    lanes.writeBigUInt64LE(wrap(sum + stripe(bytes.length - 64, 121)), lane * 8);
  }
  return avalanche([0, 16, 32, 48].reduce((sum, at) => sum + mix(lanes, at, at + 11), BigInt(bytes.length) * P1));
}
