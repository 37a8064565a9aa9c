/** What `kind.live` returns. It checks the options, and has a registry for each executor that serves the kind. */

import { types } from "node:util";
import { LeaseholdError } from "../../core/errors.js";
import type { Awaitable } from "../../core/service.js";
import { MAX_DELAY_MS } from "../../core/waiting.js";
import { checkUpTo, refuse } from "../checks.js";
import type { KindDefinition } from "../definitions/definition.js";
import type { AnyEntries } from "../definitions/turn.js";
import { noted } from "../errors.js";
import type { LocalKind } from "../owner/local.js";
import { MAX_UPDATE_BYTES } from "../updates/format.js";
import type { Live, LiveDocumentOptions, LiveInput, LiveObjects, LiveSocket } from "./api.js";
import { Registry } from "./registry.js";

const HANDLERS = ["load", "save", "reload", "connect", "message", "disconnect", "event", "closeCode"] as const;
const OPTIONS: string[] = [...HANDLERS, "updates", "mustExist", "saveDelayMs", "idleMs", "maxMessageBytes", "retryMs"];
const UPDATE_HANDLERS = ["create", "apply", "snapshot", "isComplete"] as const;
const MAX_MESSAGE_BYTES = 1024 * 1024 * 1024;
export const DEFAULTS = { idleMs: 5000, retryMs: 30_000, maxMessageBytes: 512 * 1024 };

export type AnyLiveOptions = Partial<LiveDocumentOptions<unknown, AnyEntries>>;
/** The options, with their defaults. */
export type Settings = AnyLiveOptions & Required<Pick<AnyLiveOptions, "idleMs" | "maxMessageBytes" | "retryMs">>;

export class LiveDefinition implements LiveObjects<unknown> {
  readonly #kind: KindDefinition;
  readonly #settings: Settings;
  readonly #registries = new WeakMap<LocalKind<unknown>, Registry>();

  constructor(kind: KindDefinition, options: AnyLiveOptions) {
    this.#kind = kind;
    this.#settings = settingsIn(options);
  }

  accept(key: string, socket: LiveSocket, value?: unknown): LiveInput {
    return this.#registry.accept(key, socket, value);
  }

  async use<R>(key: string, work: (model: unknown, live: Live) => Awaitable<R>): Promise<R> {
    try {
      return await this.#registry.use(key, work);
    } catch (error) {
      throw noted(error);
    }
  }

  /** Makes an executor run the instances. */
  serve(local: LocalKind<unknown>): void {
    if (this.#settings.updates) local.context.documentKinds.add(this.#kind.name);
    this.#registries.set(local, new Registry(this.#kind.name, local, this.#settings));
  }

  get #registry(): Registry {
    const { local } = this.#kind.binding;
    const registry = local && this.#registries.get(local);
    if (registry) return registry;
    throw new LeaseholdError("INVALID_OPTION", `a worker holds no live "${this.#kind.name}" objects; call a method`);
  }
}

function checkUpdates(updates: NonNullable<AnyLiveOptions["updates"]>): void {
  if (typeof updates !== "object" || !updates) refuse("updates", updates, `{ ${UPDATE_HANDLERS.join(", ")} }`);
  for (const name of UPDATE_HANDLERS) {
    const handler = updates[name];
    if (name === "isComplete" && handler === undefined) continue;

    const isPlain = typeof handler === "function" && !types.isAsyncFunction(handler);
    if (!isPlain) refuse(`updates.${name}`, handler, "a function that is not async");
  }
}

function settingsIn(options: AnyLiveOptions): Settings {
  const expected = `{ ${OPTIONS.join(", ")} }`;
  if (typeof options !== "object" || !options) refuse("options", options, expected);
  for (const name of Object.keys(options)) if (!OPTIONS.includes(name)) refuse("options", name, expected);

  for (const name of HANDLERS) {
    const handler = options[name];
    if (handler !== undefined && typeof handler !== "function") refuse(name, handler, "a function");
  }
  for (const name of ["save", "event"] as const) {
    if (types.isAsyncFunction(options[name])) refuse(name, options[name], "a function that is not async");
  }

  if (options.updates !== undefined) checkUpdates(options.updates);

  const { mustExist = false, saveDelayMs, idleMs = DEFAULTS.idleMs, retryMs = DEFAULTS.retryMs } = options;
  const { maxMessageBytes = options.updates ? MAX_UPDATE_BYTES : DEFAULTS.maxMessageBytes } = options;
  if (typeof mustExist !== "boolean") refuse("mustExist", mustExist, "true or false");
  checkUpTo("idleMs", idleMs, MAX_DELAY_MS, 0);
  checkUpTo("maxMessageBytes", maxMessageBytes, MAX_MESSAGE_BYTES);
  checkUpTo("retryMs", retryMs, MAX_DELAY_MS, 0);

  if (saveDelayMs !== undefined) {
    if (!options.save && !options.updates)
      refuse("saveDelayMs", saveDelayMs, "it only with the option save or updates");
    checkUpTo("saveDelayMs", saveDelayMs, MAX_DELAY_MS, 0);
  }
  return { ...options, idleMs, maxMessageBytes, retryMs };
}
