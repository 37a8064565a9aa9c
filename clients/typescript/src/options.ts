/**
 * The options of `join` and `connect`. This checks them, merges them with those that `up` or `dev` has passed down, and
 * translates their names for the holder's protocol.
 */

import { basename, extname, resolve } from "node:path";
import { inspect } from "node:util";
import { LeaseholdError } from "./core/errors.js";
import type { Logger } from "./core/service.js";
import type { Handler } from "./handler.js";
import { brokenVariable, inheritedOptions } from "./inherited.js";
import { ONLY_STRICT } from "./objects/checks.js";
import type { CacheOptions } from "./objects/definitions/api.js";
import type { AnyKind } from "./objects/definitions/kind.js";

/**
 * The options of {@link join}. With managers or `via`, set at least `address` or `name`. Without them,
 * `shard-manager up` or `dev` sets the defaults. Durations are in milliseconds.
 */
export interface JoinOptions<State = undefined> extends CacheOptions {
  /** What to do when a shard comes or goes. Objects need none. */
  handler?: Handler<State>;
  /** The database for objects: a PostgreSQL URL, or `sqlite:FILE` for the executors of one machine. */
  store?: string;
  /** The kinds whose methods this executor runs and calls. They need `store`, and a `ShardMiddleware` at `address`. */
  kinds?: readonly AnyKind[];
  /** Whether executors serve HTTPS at their addresses. Calls of methods then use the TLS options. Default: `false`. */
  callsOverHttps?: boolean;
  /** Separates the objects of clusters that share a database. Default: the cluster's name. */
  namespace?: string;
  /** How long a load or a commit of an object may take, 100 to 3,600,000. Default: 10,000. */
  storeTimeoutMs?: number;
  /** Can only be `true`. A write that would lose data fails. */
  strict?: boolean;
  /** Can only be `true`. A call that reuses an idempotency key with other arguments is refused. */
  strictIdempotency?: boolean;
  /**
   * The `host:port` at which gateways and callers reach this executor. Your own server must listen there. An executor
   * without callers sets only `name`.
   */
  address?: string;
  /**
   * Identifies this executor in the cluster, also across restarts. It has 1 to 128 letters, digits, `.`, `_` or `-`. A
   * new executor replaces an existing one that has the same name. Default: from the address, as in `10.0.0.7-8080`.
   *
   * On one machine, a new process first waits for the earlier one to leave, if both have the same `identityFile`, or
   * the same `address` and `managers`. On Linux, it also waits if the earlier one has the same name and holds its port
   * without `SO_REUSEPORT`, or if both are children of one `node:cluster` primary and have the same name or address.
   */
  name?: string;
  /**
   * The tunnel ports of gateways that lead to the managers, as `host:port`. Default: the managers are dialled directly.
   */
  via?: string | readonly string[];
  /** The Unix socket of a holder that runs as a sidecar. Default: the package starts its own holder. */
  socket?: string;
  /** Where the package reports problems. Default: `console`. */
  logger?: Logger;
  /**
   * Which service this executor belongs to. A manager refuses the executor if its `cluster.service` names a different
   * service. Default: the name of the main script. Under `shard-manager up`, a service without this option is
   * recognised by its kinds.
   */
  service?: string;
  /** The managers' `cluster.name`. Managers with a different name refuse this executor. Default: `leasehold`. */
  cluster?: string;
  /** This executor's failure domain. It does not affect placement. Default: none. */
  zone?: string;
  /** This executor's share of the shards relative to the others', 1 to 1,000. Default: 100. */
  weight?: number;
  /** Refuses to join a cluster with another count. Set it if you store data by shard. Default: any count. */
  shardCount?: number;
  /**
   * How long a hand-over waits for calls, tasks and `onRevoked` together. After that the shard is lost without its
   * flush. At most an hour. Default: 10,000.
   */
  graceMs?: number;
  /**
   * How long a stopping executor keeps serving while its shards move. It then hands over the rest at once. At most an
   * hour. Default: 10,000, or under pm2 a quarter of its kill timeout if that is less.
   */
  stopDrainMs?: number;
  /**
   * How long the event loop may be blocked before the shards go to others, 100 to 3,600,000. They go sooner if the
   * lease is shorter. Default: 10,000.
   */
  stallTimeoutMs?: number;
  /**
   * Whether the work of a key that keeps stopping processes is held, so that it is refused for a while. It needs
   * `store`. Default: `true`, but `false` under `shard-manager dev`.
   */
  holdKeys?: boolean;
  /** How many shards are prepared at a time, 0 to 1,024. Default: 8 if the handler has `onPrepare`, else 0. */
  maxPreparing?: number;
  /**
   * How long `onPrepare` may take. If it takes longer, a move that balances load is tried again later with twice the
   * timeout. A move that drains an executor goes ahead without the preparation. The timeout may be at most an hour.
   * Default: 60,000.
   */
  prepareTimeoutMs?: number;
  /**
   * How long joining waits for a manager, the store, or an earlier executor that is leaving. At most an hour. Default:
   * 60,000.
   */
  joinTimeoutMs?: number;
  /**
   * How long one call to a manager may take. A renewal gets at least a sixth of the lease. At most an hour. Default:
   * 1,000.
   */
  callTimeoutMs?: number;
  /**
   * How much slower than the manager's this machine's clock may run, in parts per million. The lease is shortened by
   * that much. At most 100,000. Default: 1,000.
   */
  clockAllowancePpm?: number;
  /** Dials the gateways in `via` through `HTTPS_PROXY`, except those in `NO_PROXY`. Default: `false`. */
  proxyFromEnv?: boolean;
  /**
   * A file through which a restarted executor frees its earlier shards without waiting for the old lease to expire. Use
   * a local disk, and one file for each executor. Default: in a temporary folder, or beside a sidecar's socket.
   *
   * The default folder, `$TMPDIR/leasehold-UID-HASH.N`, is removed at an orderly stop, or by a later start once it has
   * been unused for an hour. If only the holder was killed, a new process waits for the old one to end, for up to the
   * old one's `stallTimeoutMs`. With the default file, it waits at most 15 s, or half of `joinTimeoutMs`.
   */
  identityFile?: string;
  /** A file whose first line is the cluster's join token. It is read again when it changes. Default: no token. */
  joinTokenFile?: string;
  /**
   * Reaches the managers over TLS, trusting the authorities in this PEM file. It does not secure your own server.
   * Default: no TLS.
   */
  tlsCaFile?: string;
  /**
   * This executor's certificate in PEM, for mutual TLS. It needs `tlsKeyFile` and `tlsCaFile`. All three are read again
   * when they change. Default: no certificate.
   */
  tlsCertFile?: string;
  /** The private key of `tlsCertFile`, in PEM. */
  tlsKeyFile?: string;
  /** The name that the managers' certificates must have. Default: the host name that is dialled. */
  tlsServerName?: string;
}

/**
 * The options of {@link connect}. With managers or `via`, set either `store` or `secretFile`. The others mean what they
 * do for `join`.
 */
export interface ConnectOptions
  extends Pick<
    JoinOptions,
    | "via"
    | "cluster"
    | "namespace"
    | "callsOverHttps"
    | "logger"
    | "joinTimeoutMs"
    | "callTimeoutMs"
    | "proxyFromEnv"
    | "joinTokenFile"
    | "tlsCaFile"
    | "tlsCertFile"
    | "tlsKeyFile"
    | "tlsServerName"
  > {
  /** The kinds that this worker calls or reads. */
  kinds: readonly AnyKind[];
  /** Can only be `true`. An argument is refused if its schema would strip a field. */
  strict?: boolean;
  /** The executors' database. The worker only reads the secret from it. */
  store?: string;
  /** A file with the secret, as `shard-manager objects secret` prints it. The worker then needs no database. */
  secretFile?: string;
}

/** The values that an option takes. */
interface OptionType {
  /** Describes them in an error. */
  readonly expected: string;
  readonly accepts: (value: unknown) => boolean;
}

const isText = (value: unknown): boolean => typeof value === "string" && value !== "";
const hasMethod = (value: unknown, name: string): boolean => typeof Object(value)[name] === "function";

const TEXT: OptionType = { expected: "a string that is not empty", accepts: isText };
const COUNT: OptionType = {
  expected: "a whole number, 0 or more",
  accepts: (value) => Number.isSafeInteger(value) && Number(value) >= 0,
};
const FLAG: OptionType = { expected: "true or false", accepts: (value) => typeof value === "boolean" };
const STRICT: OptionType = { expected: ONLY_STRICT, accepts: (value) => value === true };
const LIST: OptionType = {
  expected: "host:port, or several",
  accepts: (value) => [value].flat().length > 0 && [value].flat().every(isText),
};

const SHARED_OPTIONS: Record<Exclude<keyof ConnectOptions, "secretFile"> | "managers", OptionType> = {
  managers: LIST,
  via: LIST,
  logger: {
    expected: "an object with warn and error",
    accepts: (value) => hasMethod(value, "warn") && hasMethod(value, "error"),
  },
  cluster: TEXT,
  joinTimeoutMs: COUNT,
  callTimeoutMs: COUNT,
  proxyFromEnv: FLAG,
  callsOverHttps: FLAG,
  strict: STRICT,
  joinTokenFile: TEXT,
  tlsCaFile: TEXT,
  tlsCertFile: TEXT,
  tlsKeyFile: TEXT,
  tlsServerName: TEXT,
  store: TEXT,
  namespace: TEXT,
  kinds: { expected: "an array of Kind", accepts: Array.isArray },
};
const WORKER_OPTIONS = { ...SHARED_OPTIONS, secretFile: TEXT };
const JOIN_OPTIONS: Record<Exclude<keyof JoinOptions<unknown>, "handler"> | "managers", OptionType> = {
  ...SHARED_OPTIONS,
  address: TEXT,
  name: TEXT,
  socket: TEXT,
  service: TEXT,
  zone: TEXT,
  weight: COUNT,
  shardCount: COUNT,
  graceMs: COUNT,
  stopDrainMs: COUNT,
  stallTimeoutMs: COUNT,
  maxPreparing: COUNT,
  prepareTimeoutMs: COUNT,
  clockAllowancePpm: COUNT,
  identityFile: TEXT,
  storeTimeoutMs: COUNT,
  strictIdempotency: STRICT,
  holdKeys: FLAG,
  cacheObjects: COUNT,
  cacheBytes: COUNT,
  cacheIdleMs: COUNT,
};
const CACHE_OPTIONS = ["cacheObjects", "cacheBytes", "cacheIdleMs"] as const;
/** The options that the holder does not get. */
const LOCAL_OPTIONS = ["socket", "logger", "kinds", "strict", ...CACHE_OPTIONS];

const wireName = (name: string): string => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
const invalid = (message: string): LeaseholdError => new LeaseholdError("INVALID_OPTION", message);

/** @internal */
export interface Resolved<Options> {
  /** The user's options, with those of `up` or `dev` as defaults. */
  readonly options: Options;
  /** The options for `hello`. */
  readonly wire: Record<string, unknown>;
}

/** @internal Takes the arguments of `join`, and checks their types. The holder checks the values. */
export function joinOptions<S>(first: unknown, second: unknown): Resolved<JoinOptions<S>> {
  const { managers, given } = splitArguments<JoinOptions<S>>("join", first, second, "{ address }");
  checkHandler(given.handler);

  const { handler, ...others } = given;
  const own = translate(JOIN_OPTIONS, managers, others);
  const inherited = own.managers || own.via ? {} : inheritedOptions();
  const options = { ...userOptionsIn(inherited, JOIN_OPTIONS), ...withoutUndefined(given) };

  // A unit (`shard-manager up` or `dev`) recognises a service by its kinds, unless the user has set `service`. So the
  // unit must know that the default name is only a default, and gets it as `program`.
  const defaults = { [inherited.unit ? "program" : "service"]: programName() };
  const wire: Record<string, unknown> = {
    ...defaults,
    max_preparing: handler?.onPrepare ? 8 : 0,
    ...inherited,
    ...own,
  };
  // A holder of 0.1.7 is strict only if it is told.
  if (wire.store) wire.strict_idempotency = true;

  if (!wire.address && !wire.name) throw invalid("address: expected host:port, or a name if there are no callers");
  if (options.kinds?.length && !wire.store) throw invalid('store: kinds need this option, such as "sqlite:objects.db"');
  return { options, wire };
}

/** @internal Like `joinOptions`, for the arguments of `connect`. */
export function workerOptions(first: unknown, second: unknown): Resolved<Partial<ConnectOptions>> {
  const { managers, given } = splitArguments<Partial<ConnectOptions>>("connect", first, second, "{ kinds, store }");

  const own = translate(WORKER_OPTIONS, managers, given);
  const inherits = !own.managers && !own.via;
  const ofUnit = inherits ? inheritedOptions() : {};
  const inherited = userOptionsIn(ofUnit, WORKER_OPTIONS);

  // `store` and `secretFile` are two ways to get the secret, so the one that the user has set replaces the inherited
  // one.
  if (own.secret_file) delete inherited.store;
  if (own.store) delete inherited.secretFile;

  const wire = { ...translate(WORKER_OPTIONS, inherited.managers, inherited), ...own };
  // These options have no names for users. Only a unit sets them.
  for (const name of ["calls_ca_file", "calls_server_name", "protection_file"]) {
    if (ofUnit[name]) wire[name] = ofUnit[name];
  }

  if (!inherits && !given.kinds) throw invalid("kinds: expected an array of Kind");
  const hasOneSourceOfSecret = Boolean(wire.store) !== Boolean(wire.secret_file);
  if (!hasOneSourceOfSecret) throw invalid("store: expected either this option or secretFile");
  return { options: { ...inherited, ...withoutUndefined(given) }, wire };
}

/** Splits the arguments into managers and options. The caller may have left out the managers, or both. */
function splitArguments<Options>(
  caller: string,
  first: unknown,
  second: unknown,
  example: string,
): { managers: unknown; given: Options } {
  const hasManagers = second !== undefined || typeof first === "string" || Array.isArray(first);
  const given = hasManagers ? second : (first ?? {});
  if (typeof given !== "object" || !given) throw invalid(`options: expected an object, such as ${example}`);
  if ("managers" in given) throw invalid(`managers: pass them as the first argument of ${caller}`);
  return { managers: hasManagers ? first : undefined, given: given as Options };
}

/** Those of the `inherited` options that are `known`, under the names that a user writes. */
function userOptionsIn(inherited: Record<string, unknown>, known: Record<string, OptionType>): Record<string, unknown> {
  const options: Record<string, unknown> = {};
  for (const [name, { expected, accepts }] of Object.entries(known)) {
    const value = inherited[wireName(name)] ?? undefined;
    if (value === undefined || LOCAL_OPTIONS.includes(name)) continue;
    if (!accepts(value)) throw brokenVariable(`${wireName(name)}: expected ${expected}`);
    options[name] = value;
  }
  return options;
}

function withoutUndefined<Options extends object>(options: Options): Options {
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) as Options;
}

/** Checks the options, and returns those for the holder under their names in its protocol. */
function translate(
  known: Record<string, OptionType>,
  managers: unknown,
  options: { store?: string },
): Record<string, unknown> {
  const wire: Record<string, unknown> = {};
  for (const [name, value] of Object.entries({ ...options, managers: managers ?? undefined })) {
    const type = Object.hasOwn(known, name) ? known[name] : undefined;
    if (!type) throw invalid(`${name}: there is no such option${suggestion(name, known)}`);
    if (value === undefined) continue;
    checkOption(name, type, value);
    if (!LOCAL_OPTIONS.includes(name)) wire[wireName(name)] = Array.isArray(value) ? value.join(",") : value;
  }
  if (options.store) wire.store = withAbsolutePath(options.store);
  return wire;
}

/** Makes the path of an SQLite store absolute, because a holder that is a sidecar has another working directory. */
function withAbsolutePath(store: string): string {
  const relative = /^sqlite:(?:\/\/)?([^/:].*)$/.exec(store)?.[1];
  return relative ? `sqlite:${resolve(relative)}` : store;
}

function checkOption(name: string, { expected, accepts }: OptionType, value: unknown): void {
  if (accepts(value)) return;
  // Do not quote a store's URL, which may hold a password.
  throw invalid(`${name}: ${name === "store" ? "the value" : inspect(value)} is not accepted; expected ${expected}`);
}

/** @internal */
export function checkCacheOptions(options: CacheOptions): void {
  for (const name of CACHE_OPTIONS)
    if (options[name] !== undefined) checkOption(name, JOIN_OPTIONS[name], options[name]);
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
    const names = Object.keys({ ...JOIN_OPTIONS, ...WORKER_OPTIONS });
    return names.find((name) => [plain, `${plain}_ms`].includes(wireName(name))) ?? word;
  };
  return message.replace(/"[^"]*"|(?<![\w/.-])[a-z]+(?:[._][a-z]+)+|^grace(?=:)/g, userName);
}

function suggestion(name: string, options: object): string {
  const plain = (text: string): string => text.toLowerCase().replaceAll("_", "").replace(/ms$/, "");
  const meant = Object.keys(options).find((known) => plain(known) === plain(name));
  return meant ? `; did you mean ${meant}?` : "";
}

function programName(): string {
  const script = process.argv[1] ?? "";
  const name = basename(script, extname(script)).replace(/[^\w.-]/g, "_");
  return name.slice(0, 128) || "node";
}
