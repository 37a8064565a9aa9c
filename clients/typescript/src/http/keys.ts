/** Reads a request's key as the gateway's `route.key` does. */

import type { IncomingMessage } from "node:http";
import { inspect } from "node:util";

/** Returns a request's key, or nothing if it has none. A `URIError` becomes a 400. */
export type KeyFunction = (request: IncomingMessage) => string | null | undefined;

/** @internal A key is missing or unreadable. Express and Fastify answer with an error's `status`. */
export class InvalidKey extends URIError {
  readonly status = 400;
}

/**
 * Takes the key from a header.
 * @param name The header. The default, `Leasehold-Key`, comes with every key from a gateway, and is percent-decoded.
 */
export function keyFromHeader(name = "Leasehold-Key"): KeyFunction {
  checkName(name, /^[\w!#$%&'*+.^`|~-]+$/, "a header");
  const wanted = name.toLowerCase();
  return ({ rawHeaders }) => {
    const values = rawHeaders.filter((_, at) => at % 2 === 1 && rawHeaders[at - 1]?.toLowerCase() === wanted);
    return decodeOne(wanted, wanted === "leasehold-key" ? values : values.map((text) => text.replaceAll("%", "%25")));
  };
}

/** Takes the key from paths that begin as `pattern` does, such as `/rooms/{key}`. A `*` matches any one segment. */
export function keyFromPath(pattern: string): KeyFunction {
  const wanted = String(pattern).replace(/\/$/, "").split("/");
  const index = wanted.indexOf("{key}");
  if (wanted[0] !== "" || index < 0 || index !== wanted.lastIndexOf("{key}")) {
    throw new TypeError(`pattern: ${inspect(pattern)} is not accepted; expected a path such as /rooms/{key}`);
  }
  return ({ url = "" }) => {
    const found = url.replace(/^https?:\/\/[^/?]*|\?.*/g, "").split("/");
    const key = found[index];
    const matches = wanted.every((part, at) => at < found.length && [found[at], "*", "{key}"].includes(part));
    return matches && key ? decodeOne("path", [key]) : undefined;
  };
}

/** Takes the key from a query parameter. */
export function keyFromQuery(name: string): KeyFunction {
  checkName(name, /^[^\s&=#]+$/, "a query parameter");
  return ({ url = "" }) => {
    const pairs = url.replace(/^[^?]*\??/, "").split("&");
    const named = pairs.filter((pair) => pair.startsWith(`${name}=`));
    const values = named.map((pair) => pair.slice(name.length + 1).replaceAll("+", " "));
    return decodeOne(name, values);
  };
}

function checkName(name: unknown, form: RegExp, what: string): void {
  if (typeof name === "string" && form.test(name)) return;
  throw new TypeError(`name: ${inspect(name)} is not accepted; expected the name of ${what}`);
}

function decodeOne(field: string, [value, ...others]: string[]): string | undefined {
  if (value === undefined) return undefined;
  if (value === "" || others.length > 0) throw new InvalidKey(`${field}: expected one key that is not empty`);
  try {
    // Node.js gives each byte of a head as one character.
    return decodeURIComponent(value.replace(/[\x80-\xff]/g, (byte) => `%${byte.charCodeAt(0).toString(16)}`));
  } catch (cause) {
    throw new InvalidKey(`${field}: expected a key in percent-encoded UTF-8`, { cause });
  }
}
