/**
 * Finds a request's key in a header, the path, the query or a cookie.
 *
 * The gateway routes by the key that its `route.key` finds, so these functions must find the same one.
 * `tests/key-vectors.json` has the cases that both must pass.
 */

import { isUtf8 } from "node:buffer";
import type { IncomingMessage } from "node:http";
import { inspect } from "node:util";
import { type Problem, problem } from "../responses/problem.js";

const KEY_HEADER = "leasehold-key";
const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;

/** Returns a request's key, or nothing if it has none. A `URIError` becomes a 400. */
export type KeyFunction = (request: IncomingMessage) => string | null | undefined;

/** @internal A key is missing or unreadable. Express and Fastify answer with an error's `status`. */
export class InvalidKey extends URIError {
  readonly status = 400;

  get problem(): Problem {
    return problem(this.status, "INVALID_FIELD", this.message, { field: "key" });
  }

  /** Hono's error handler sends this. */
  getResponse(): Response {
    const { body, ...head } = this.problem;
    return new Response(body, head);
  }
}

/**
 * Takes the key from a header.
 * @param name The header. The default is `Leasehold-Key`, which a gateway adds to every request that has a key. Only
 * that header is percent-decoded.
 */
export function keyFromHeader(name = "Leasehold-Key"): KeyFunction {
  checkName(name, TOKEN, "a header");
  const wanted = name.toLowerCase();
  if (wanted === KEY_HEADER) return gatewayKey;
  return (request) => oneKey(wanted, headerValues(request, wanted));
}

/**
 * Takes the key from paths that begin as `pattern` does, such as `/rooms/{key}`. A `*` matches any one segment.
 * A pattern that ends with `{*key}` takes the rest of the path, with its slashes.
 * Inside a router that Express has mounted, the pattern may have the mount's path or leave it out.
 */
export function keyFromPath(pattern: string): KeyFunction {
  const wanted = String(pattern).replace(/\/$/, "").split("/");
  const takesRest = wanted.at(-1) === "{*key}" && !wanted.includes("{key}");
  if (takesRest) wanted[wanted.length - 1] = "{key}";
  const index = wanted.indexOf("{key}");
  if (wanted[0] !== "" || index < 0 || index !== wanted.lastIndexOf("{key}")) {
    throw new TypeError(`pattern: ${inspect(pattern)} is not accepted; expected a path such as /rooms/{key}`);
  }

  const isWild = (part: string | undefined): boolean => part === "*" || part === "{key}";
  const matches = (part: string, segment: string | undefined): boolean =>
    segment !== undefined &&
    (part === segment || isWild(part) || Buffer.from(part).equals(bytesOf(unescaped(segment))));
  const segmentIn = (url: string): string | undefined => {
    const found = url.replace(/^https?:\/\/[^/?]*|[?#].*/g, "").split("/");
    if (!wanted.every((part, at) => matches(part, found[at]))) return undefined;
    return takesRest ? found.slice(index).join("/") : found[index];
  };

  return ({ url = "", originalUrl = url }: IncomingMessage & { originalUrl?: string }) => {
    // Express strips the mount's path from `url`, and keeps it in `originalUrl`. A pattern that begins with a wildcard
    // would also match the mount's path, so it tries `url` first.
    const segment = isWild(wanted[1])
      ? segmentIn(url) || segmentIn(originalUrl)
      : segmentIn(originalUrl) || segmentIn(url);
    return oneKey("path", [unescaped(segment ?? "")]);
  };
}

/** Takes the key from a query parameter. */
export function keyFromQuery(name: string): KeyFunction {
  checkName(name, /^[^\s&=#]+$/, "a query parameter");
  return ({ url = "" }) => {
    const pairs = url.replace(/^[^?#]*\??|#.*/g, "").split("&");
    const values = pairs.flatMap((pair) => {
      const [found = "", ...value] = pair.split("=");
      return found === name || unescaped(found) === name ? [unescaped(value.join("=").replaceAll("+", " "))] : [];
    });
    return oneKey(name, values);
  };
}

/** Takes the key from the first cookie that is called `name`, in percent-encoded UTF-8. */
export function keyFromCookie(name: string): KeyFunction {
  checkName(name, TOKEN, "a cookie");
  return (request) => {
    // `trim` would also remove the byte 0xa0, which can be a part of a character.
    const pairs = headerValues(request, "cookie").flatMap((line) =>
      line.split(";").map((pair) => pair.replace(/^[ \t]+|(?<![ \t])[ \t]+$/g, "")),
    );
    const value = pairs.find((pair) => pair.startsWith(`${name}=`))?.slice(name.length + 1) ?? "";
    return oneKey(name, [unescaped(value.replace(/^"(.*)"$/, "$1"))]);
  };
}

/** @internal The key in `Leasehold-Key`, by which a gateway has routed the request. */
export function gatewayKey(request: IncomingMessage): string | undefined {
  return oneKey(KEY_HEADER, headerValues(request, KEY_HEADER).map(unescaped));
}

function checkName(name: unknown, form: RegExp, what: string): void {
  if (typeof name === "string" && form.test(name)) return;
  throw new TypeError(`name: ${inspect(name)} is not accepted; expected the name of ${what}`);
}

/**
 * All values of a header. Equal values count once, because a proxy may add a header that its caller has already sent.
 */
function headerValues({ rawHeaders }: IncomingMessage, name: string): string[] {
  return [...new Set(rawHeaders.filter((_, at) => at % 2 === 1 && rawHeaders[at - 1]?.toLowerCase() === name))];
}

/** Decodes percent escapes into one character for each byte, the form in which Node.js gives headers and URLs. */
function unescaped(text: string): string {
  return text.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16)));
}

function bytesOf(text: string): Buffer {
  return Buffer.from(text, "latin1");
}

/**
 * Decodes the key among `values`. An empty value alone is no key. Several values are an error, even if one is empty,
 * because frameworks differ in which one they take.
 */
function oneKey(field: string, values: string[]): string | undefined {
  const [value = "", ...others] = values;
  if (!values.some(Boolean)) return undefined;
  if (others.length > 0) throw new InvalidKey(`${field}: expected one key, not ${values.length} values`);
  const bytes = bytesOf(value);
  if (!isUtf8(bytes)) throw new InvalidKey(`${field}: expected a key in percent-encoded UTF-8`);
  return bytes.toString();
}
