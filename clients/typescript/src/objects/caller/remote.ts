/** One object as any process sees it. Its state and entries are read through its owner, without holding a shard. */

import { noteCaller } from "../../core/scope.js";
import { MAX_U32 } from "../../core/wire.js";
import { checkKey, checkName, checkOptionNames, checkSignal } from "../checks.js";
import type {
  Appended,
  AppendedPage,
  CallOptions,
  FollowNumberOptions,
  FollowOptions,
  WatchOptions,
} from "../definitions/api.js";
import type { KindDefinition } from "../definitions/definition.js";
import type { AnyEntries, EntryReader, PageOptions } from "../definitions/turn.js";
import { asNotRun, hasCode, noted } from "../errors.js";
import { peek } from "../owner/peeks.js";
import { checkWhole, collect, oneEntry, pageRange, pageThrough } from "../ranges.js";
import { UPDATES_LOG } from "../updates/format.js";
import { readFromAnywhere } from "../updates/reading.js";
import { encoded, stateIn } from "../values/encoding.js";
import type { Collection, Follow, Position, Range, Target } from "../wire.js";
import { DEFAULT_TIMEOUT_MS } from "./caller.js";
import { cursorAfter, type Subscription } from "./feed.js";
import { follow, followPages, startFollowing } from "./subscription.js";

/** A log, read through its object's owner. */
export interface RemoteLog<V> extends EntryReader<number, V> {
  /**
   * Yields each committed append once and in order, through moves and crashes, until this process leaves. Later changes
   * to an entry are not yielded. Followers share what it yields, and must not change it.
   * @throws CursorLost if it cannot go on without a gap.
   */
  follow(options?: FollowOptions | FollowNumberOptions): AsyncGenerator<Appended<V>, void, undefined>;
  /**
   * Like `follow`, but yields pages, which say whether the follower has caught up. The first page comes at once, even
   * if it is empty.
   */
  followPages(options?: FollowOptions | FollowNumberOptions): AsyncGenerator<AppendedPage<V>, void, undefined>;
  /**
   * Like `follow`, but makes the first read at once, and does not wait for an entry. Await it before you send the
   * status of an event stream, so that a bad or lost cursor can still become the response.
   */
  startFollowing(options?: FollowOptions | FollowNumberOptions): Promise<AsyncGenerator<Appended<V>, void, undefined>>;
}

/** What {@link Kind.at} returns. Its reads show committed data, and may be used inside a turn. */
export class RemoteObject<T, E = AnyEntries> {
  /** The object's key. */
  readonly key: string;
  readonly #kind: KindDefinition<T>;
  readonly #options: CallOptions;

  /** @internal */
  constructor(kind: KindDefinition<T>, key: string, options: CallOptions) {
    this.key = key;
    this.#kind = kind;
    this.#options = options;
  }

  /** The committed state. */
  read(): Promise<T> {
    return notingErrors(async () => {
      const { caller, encoding } = this.#kind.binding;
      return encoding.decode(stateIn(await caller.read({ type: "read", ...this.#target() })));
    });
  }

  /**
   * Like `read`, but from the owner's memory, which spares the database. It shows every commit, but no change that was
   * made by SQL.
   */
  async readCached(): Promise<T> {
    try {
      const { caller, encoding, local } = this.#kind.binding;
      const target = this.#target();
      const row = local && peek(local.context, target.kind, target.key);
      return encoding.decode(row ? row.state : stateIn(await caller.read({ type: "read", cached: true, ...target })));
    } catch (error) {
      // The cached row cannot be decoded. It may have been repaired in the database since, so read it there.
      if (hasCode(error, "INVALID_STATE")) return this.read();
      throw noted(asNotRun(error));
    }
  }

  /** The state now and after each change, through moves and crashes, until this process leaves. It may skip states. */
  async *watch(options: WatchOptions = {}): AsyncGenerator<T, void, undefined> {
    checkSignal(options);
    try {
      const { caller, encoding } = this.#kind.binding;
      yield* caller.states.watch({ type: "read", ...this.#target() }, encoding, options);
    } catch (error) {
      throw noted(asNotRun(error));
    }
  }

  /** The object's log of that name. */
  log<Name extends keyof E & string>(name: Name): RemoteLog<E[Name]> {
    return {
      ...this.#entries("log", name),
      follow: (options = {}) => follow(() => this.#subscription<E[Name]>(name, options)),
      followPages: (options = {}) => followPages(() => this.#subscription<E[Name]>(name, options)),
      startFollowing: (options = {}) => startFollowing(() => this.#subscription<E[Name]>(name, options)),
    };
  }

  /** The object's map of that name. */
  map<Name extends keyof E & string>(name: Name): EntryReader<string, E[Name]> {
    return this.#entries("map", name);
  }

  /**
   * The stored updates of a live document, in order. They add up to a whole document that is no older than this call.
   * It needs no instance, and reads all of them before it yields the first.
   */
  async *updates(): AsyncGenerator<Uint8Array, void, undefined> {
    yield* await notingErrors(() => readFromAnywhere(this.#entries<number, unknown>("log", UPDATES_LOG)));
  }

  /** Like {@link Method.call}, for a method that has no definition in this process. */
  async call(method: string, ...args: unknown[]): Promise<unknown> {
    return await this.#kind.binding.caller.call(this.#kind.name, this.key, method, args, this.#options);
  }

  #entries<P extends Position, V>(collection: Collection, name: string): EntryReader<P, V> {
    const read = (range: () => Range): Promise<[P, V][]> =>
      notingErrors(async () => {
        checkName(collection, name);
        const { caller, encoding } = this.#kind.binding;
        const { entries } = await caller.read({ type: "page", ...this.#target(), ...range() });
        const values = encoding.entries(name);
        return entries.map(([position, text]) => [position as P, values.decode(encoded("json", text ?? "null")) as V]);
      });

    const page = (options: PageOptions<P> = {}) => read(() => pageRange(collection, name, options));
    return {
      get: async (position) => (await read(() => oneEntry(collection, name, position)))[0]?.[1],
      page,
      entries: (options = {}) => pageThrough(page, options),
      all: (options = {}) => collect(pageThrough(page, options)),
    };
  }

  #subscription<V>(log: string, options: FollowNumberOptions): Subscription<Appended<V>> {
    const start = this.#start(log, options);
    const { signal, throwOnStop = false } = options;
    if (typeof throwOnStop !== "boolean") throw new TypeError("throwOnStop: expected true or false");

    const { caller, encoding } = this.#kind.binding;
    const values = encoding.entries(log);
    return {
      caller,
      id: `${start.kind} ${log} ${start.key}`,
      start,
      decode: ([cursor, number, text]) => ({ cursor, number, value: values.decode(encoded("json", text)) as V }),
      signal,
      throwOnStop,
    };
  }

  #start(log: string, options: FollowNumberOptions): Follow {
    checkSignal(options);
    checkOptionNames(options, ["after", "last", "signal", "throwOnStop"]);

    const { after, last } = options;
    const start: Follow = { type: "follow", ...this.#target(), log: checkName("log", log) };
    if (last !== undefined) checkWhole("last", last, 0, MAX_U32);
    if (typeof after === "number") {
      checkWhole("after", after, 0);
      start.cursor = cursorAfter(after);
    } else if ((after ?? "") === "") {
      start.last = last;
    } else {
      start.cursor = checkKey("after", after);
    }
    return start;
  }

  #target(): Target {
    noteCaller();
    const { timeoutMs = DEFAULT_TIMEOUT_MS } = this.#options;
    return { kind: this.#kind.name, key: checkKey("key", this.key), timeout_ms: timeoutMs };
  }
}

function notingErrors<R>(work: () => Promise<R>): Promise<R> {
  return work().catch((error) => Promise.reject(noted(asNotRun(error))));
}
