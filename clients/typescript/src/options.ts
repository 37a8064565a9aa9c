/** The options of `join`, and their names in the holder's protocol. */

import { basename, extname } from "node:path";
import { inspect } from "node:util";
import { LeaseholdError } from "./errors.js";
import type { Handler, Logger } from "./handler.js";
import type { CacheOptions } from "./objects/api.js";

/** Set at least `address` or `name`. docs/library.md describes each option. */
export interface JoinOptions<State = undefined> extends CacheOptions {
  /** What to do when a shard comes or goes. Objects need none. */
  handler?: Handler<State>;
  /** The database for objects: a PostgreSQL URL, or `sqlite:FILE` for the processes of one machine. */
  store?: string;
  /** Separates the objects of clusters that share a database. Default: the cluster's name. */
  namespace?: string;
  /** How long a load or a commit of an object may take, 100 to 3,600,000. Default: 10,000. */
  storeTimeoutMs?: number;
  /** `host:port` for callers. */
  address?: string;
  /** Unique in the cluster and stable across restarts. Default: from the address. */
  name?: string;
  /** Gateways that lead to the managers. */
  via?: string | readonly string[];
  /** The socket of a sidecar holder. Default: a holder is started. */
  socket?: string;
  /** Default: `console`. */
  logger?: Logger;
  /** Default: the name of the main script. */
  service?: string;
  /** Default: `leasehold`. */
  cluster?: string;
  zone?: string;
  /** Default: 100. */
  weight?: number;
  /** Refuses to join a cluster with another count. */
  shardCount?: number;
  /** How long a hand-over waits for calls, tasks and `onRevoked`. Default: 10,000. */
  graceMs?: number;
  /** How long a stopping process serves on while its shards move. Default: 10,000. */
  stopDrainMs?: number;
  /** How long the event loop may be blocked before the shards go to others. Default: 10,000. */
  stallTimeoutMs?: number;
  /** Default: 8 if the handler has `onPrepare`, else 0. */
  maxPreparing?: number;
  /** Default: 60,000. */
  prepareTimeoutMs?: number;
  /** Default: 60,000. */
  joinTimeoutMs?: number;
  /** Default: 1,000. */
  callTimeoutMs?: number;
  /** Default: 1,000. */
  clockAllowancePpm?: number;
  proxyFromEnv?: boolean;
  identityFile?: string;
  joinTokenFile?: string;
  tlsCaFile?: string;
  tlsCertFile?: string;
  tlsKeyFile?: string;
  tlsServerName?: string;
}

type Kind = readonly [expected: string, accepts: (value: unknown) => boolean];
const isText = (value: unknown): boolean => typeof value === "string" && value !== "";
const hasMethod = (value: unknown, name: string): boolean => typeof Object(value)[name] === "function";
const TEXT: Kind = ["a string that is not empty", isText];
const COUNT: Kind = ["a whole number, 0 or more", (value) => Number.isSafeInteger(value) && Number(value) >= 0];
const LIST: Kind = ["host:port, or several", (value) => [value].flat().length > 0 && [value].flat().every(isText)];

const KINDS: Record<Exclude<keyof JoinOptions<unknown>, "handler"> | "managers", Kind> = {
  managers: LIST,
  via: LIST,
  address: TEXT,
  name: TEXT,
  socket: TEXT,
  logger: ["an object with warn and error", (value) => hasMethod(value, "warn") && hasMethod(value, "error")],
  service: TEXT,
  cluster: TEXT,
  zone: TEXT,
  weight: COUNT,
  shardCount: COUNT,
  graceMs: COUNT,
  stopDrainMs: COUNT,
  stallTimeoutMs: COUNT,
  maxPreparing: COUNT,
  prepareTimeoutMs: COUNT,
  joinTimeoutMs: COUNT,
  callTimeoutMs: COUNT,
  clockAllowancePpm: COUNT,
  proxyFromEnv: ["true or false", (value) => typeof value === "boolean"],
  identityFile: TEXT,
  joinTokenFile: TEXT,
  tlsCaFile: TEXT,
  tlsCertFile: TEXT,
  tlsKeyFile: TEXT,
  tlsServerName: TEXT,
  store: TEXT,
  namespace: TEXT,
  storeTimeoutMs: COUNT,
  cacheObjects: COUNT,
  cacheBytes: COUNT,
  cacheIdleMs: COUNT,
};
const CACHE_OPTIONS = ["cacheObjects", "cacheBytes", "cacheIdleMs"] as const;
/** The options that the holder does not get. */
const LOCAL_OPTIONS = ["socket", "logger", ...CACHE_OPTIONS];

const wireName = (name: string): string => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
const invalid = (message: string): LeaseholdError => new LeaseholdError("INVALID_OPTION", message);

/** @internal Checks the types, and returns the options for `hello`. The holder checks the values. */
export function wireOptions<S>(managers: unknown, options: JoinOptions<S>): Record<string, unknown> {
  if (typeof options !== "object" || !options) throw invalid("options: expected an object, such as { address }");
  checkHandler(options.handler);
  if ("managers" in options) throw invalid("managers: pass them as the first argument of join");
  const wire: Record<string, unknown> = { service: programName(), max_preparing: options.handler?.onPrepare ? 8 : 0 };
  for (const [name, value] of Object.entries({ ...options, managers: managers ?? undefined })) {
    if (name === "handler") continue;
    if (!Object.hasOwn(KINDS, name)) throw invalid(`${name}: there is no such option${suggestion(name)}`);
    if (value === undefined) continue;
    checkOption(name as keyof typeof KINDS, value);
    if (!LOCAL_OPTIONS.includes(name)) wire[wireName(name)] = Array.isArray(value) ? value.join(",") : value;
  }
  if (!wire.managers && !wire.via) throw invalid("managers: expected host:port, or the option via");
  if (!wire.address && !wire.name) throw invalid("address: expected host:port, or a name if there are no callers");
  return wire;
}

function checkOption(name: keyof typeof KINDS, value: unknown): void {
  const [expected, accepts] = KINDS[name];
  if (accepts(value)) return;
  // A store may hold a password.
  throw invalid(`${name}: ${name === "store" ? "the value" : inspect(value)} is not accepted; expected ${expected}`);
}

/** @internal */
export function checkCacheOptions(options: CacheOptions): void {
  for (const name of CACHE_OPTIONS) if (options[name] !== undefined) checkOption(name, options[name]);
}

/** @internal */
export function checkHandler(handler: unknown): void {
  if (handler === undefined) return;
  const given = ["onRevoked", "onPrepare", "onPromoted", "load"].filter((name) => Object(handler)[name] !== undefined);
  for (const name of ["onAssigned", "onLost", ...given]) {
    if (!hasMethod(handler, name)) throw invalid(`handler.${name}: expected a function`);
  }
}

/** @internal Rewrites a message of the holder with the names that the user wrote. Quoted values stay. */
export function inUserTerms(message: string): string {
  const userName = (word: string): string => {
    const plain = word.replace(/^cluster\./, "").replace(".", "_");
    return Object.keys(KINDS).find((name) => [plain, `${plain}_ms`].includes(wireName(name))) ?? word;
  };
  return message.replace(/"[^"]*"|(?<![\w/.-])[a-z]+(?:[._][a-z]+)+|^grace(?=:)/g, userName);
}

function suggestion(name: string): string {
  const plain = (text: string): string => text.toLowerCase().replaceAll("_", "").replace(/ms$/, "");
  const meant = Object.keys(KINDS).find((known) => plain(known) === plain(name));
  return meant ? `; did you mean ${meant}?` : "";
}

function programName(): string {
  const script = process.argv[1] ?? "";
  const name = basename(script, extname(script)).replace(/[^\w.-]/g, "_");
  return name.slice(0, 128) || "node";
}
