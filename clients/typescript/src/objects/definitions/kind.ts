/** A kind of object as a definition, which executors and workers import. */

import { inspect } from "node:util";
import { LeaseholdError } from "../../core/errors.js";
import type { Awaitable } from "../../core/service.js";
import { RemoteObject } from "../caller/remote.js";
import { callOptionsIn } from "../checks.js";
import type { LiveDocumentOptions, LiveObjects, LiveOptions } from "../live/api.js";
import { type AnyLiveOptions, LiveDefinition } from "../live/definition.js";
import { LocalKind } from "../owner/local.js";
import type { InputOf, InputsOf, OutputOf, OutputsOf, Schema } from "../values/schema.js";
import type { CallOptions, KeysOptions, KindOptions, Objects, OpenOptions, Turn, WatchOptions } from "./api.js";
import { type Body, KindDefinition } from "./definition.js";
import { Method, type MethodOptions, type ResultOf } from "./method.js";
import type { OutputTask, OutputTaskDefinition, OutputTaskOptions } from "./output.js";
import type { DerivedTableOptions } from "./table.js";
import { DerivedTable, type RowsFunction } from "./table-definition.js";
import { type Task, type TaskBody, TaskDefinition, type TaskOptions } from "./task.js";
import type { AnyEntries } from "./turn.js";

/** A kind with any state and entries. */
// biome-ignore lint/suspicious/noExplicitAny: A kind both takes and gives its state, so `unknown` would match none.
export type AnyKind = Kind<any, any>;

/**
 * A kind of object, with its methods and tasks. List it in the option `kinds` of `join` or `connect`.
 * `T` is the state. `E` gives the type of the entries for the name of each log and map.
 *
 * If the package is installed twice, import `Kind` from the same installation as `join`.
 */
export class Kind<T, E = AnyEntries> implements Objects<T> {
  /** The kind's name. */
  readonly name: string;
  /** @internal */
  readonly definition: KindDefinition<T>;

  /** @param name 1 to 128 letters, digits, `.`, `_` or `-`. */
  constructor(name: string, options: KindOptions<T>) {
    this.definition = new KindDefinition(name, options);
    this.name = name;
  }

  /**
   * Defines a method. Its arguments and its result are JSON values, which may contain `Uint8Array`s. Calls of a `body`
   * that is not `async` share commits. Such a body cannot read entries, and must not return a promise.
   *
   * A result of `undefined` arrives as `null`. If a message has run the method, its result is discarded unchecked.
   * Until the first messages to an `async` method have finished, only 15 to 30 of them start each second.
   */
  method<Args extends unknown[], R>(
    name: string,
    body: (turn: Turn<T, E>, ...args: Args) => R,
  ): Method<Args, ResultOf<R>>;
  /** Defines a method whose arguments and result are checked by schemas. */
  method<const Args extends readonly Schema[], Result extends Schema, Refusal = unknown>(
    name: string,
    schemas: { args: Args; result: Result } & MethodOptions<Refusal>,
    body: (turn: Turn<T, E>, ...args: OutputsOf<Args>) => Awaitable<InputOf<Result>>,
  ): Method<InputsOf<Args>, OutputOf<Result>, Refusal>;
  /** Defines a method whose arguments are checked by schemas. */
  method<const Args extends readonly Schema[], R, Refusal = unknown>(
    name: string,
    schemas: { args: Args; result?: undefined } & MethodOptions<Refusal>,
    body: (turn: Turn<T, E>, ...args: OutputsOf<Args>) => R,
  ): Method<InputsOf<Args>, ResultOf<R>, Refusal>;
  /** Defines a method with options, and without schemas for its arguments and its result. */
  method<Args extends unknown[], R, Refusal = unknown>(
    name: string,
    options: { args?: undefined; result?: undefined } & MethodOptions<Refusal>,
    body: (turn: Turn<T, E>, ...args: Args) => R,
  ): Method<Args, ResultOf<R>, Refusal>;
  /** Defines a method whose result is checked by a schema. */
  method<Args extends unknown[], Result extends Schema, Refusal = unknown>(
    name: string,
    schemas: { args?: undefined; result: Result } & MethodOptions<Refusal>,
    body: (turn: Turn<T, E>, ...args: Args) => Awaitable<InputOf<Result>>,
  ): Method<Args, OutputOf<Result>, Refusal>;
  method(name: string, ...rest: unknown[]): Method {
    return new Method(this.definition.addMethod(name, ...settingsAndBody(rest)), {});
  }

  /**
   * Defines a task: slow work that a turn starts, and that runs outside any turn. Its arguments are as for a method.
   */
  task<Args extends unknown[]>(name: string, body: (task: Task, ...args: Args) => unknown): TaskDefinition<Args, T>;
  /** Defines a task that has an output, and whose arguments are checked by schemas. */
  task<const Args extends readonly Schema[], Result = unknown, Emitted = unknown, Item = Emitted>(
    name: string,
    options: { args: Args } & OutputTaskOptions<Result, Emitted, Item>,
    body: TaskBody<OutputsOf<Args>, Result, OutputTask<Emitted>>,
  ): OutputTaskDefinition<InputsOf<Args>, T, Item>;
  /**
   * Defines a task that has an output. With `output: true`, set the type of the items by annotating the body's first
   * parameter, for example as `OutputTask<string>`.
   */
  task<Args extends unknown[], Result = unknown, Emitted = unknown, Item = Emitted>(
    name: string,
    options: { args?: undefined } & OutputTaskOptions<Result, Emitted, Item>,
    body: TaskBody<Args, Result, OutputTask<Emitted>>,
  ): OutputTaskDefinition<Args, T, Item>;
  /** Defines a task whose arguments are checked by schemas. */
  task<const Args extends readonly Schema[], Result = unknown>(
    name: string,
    options: { args: Args } & TaskOptions<Result>,
    body: TaskBody<OutputsOf<Args>, Result>,
  ): TaskDefinition<InputsOf<Args>, T>;
  /** Defines a task with options. Its result is checked as the argument of `then`. */
  task<Args extends unknown[], Result = unknown>(
    name: string,
    options: { args?: undefined } & TaskOptions<Result>,
    body: TaskBody<Args, Result>,
  ): TaskDefinition<Args, T>;
  task(name: string, ...rest: unknown[]): TaskDefinition {
    return new TaskDefinition(this.definition.addTask(name, ...settingsAndBody(rest)), {});
  }

  /**
   * Keeps rows of a table of the service's own equal to a function of each object's state, in the object's commits.
   * Call it before `join`. {@link Table} says what a field of a row may be.
   *
   * If a fill cannot store an object's row, that object's turns still commit as long as they leave the row unchanged.
   * @param name `schema.table`, or `table` for one in the schema `public`. SQLite ignores the schema.
   * @param rows Gives an object's row, its rows, or `null`. It must depend only on the key and the state, and must not
   * be `async`. If it throws, the turn fails.
   */
  table<Row extends object>(
    name: string,
    options: DerivedTableOptions<Row>,
    rows: (key: string, state: T) => readonly Row[] | Row | null,
  ): void {
    this.definition.addTable(new DerivedTable(name, options, rows as RowsFunction));
  }

  /** Makes the kind's objects live documents, whose updates Leasehold stores. */
  live<Model, Value = unknown, Event = unknown>(
    options: LiveDocumentOptions<T, E, Model, Value, Event>,
  ): LiveObjects<Model, Value>;
  /**
   * Makes the kind's objects live: a key that is in use has one instance in its owner's memory, with a model and
   * connections. A kind has one such definition.
   */
  live<Model = undefined, Value = unknown, Event = unknown>(
    options?: LiveOptions<T, E, Model, Value, Event>,
  ): LiveObjects<Model, Value>;
  live(options: unknown = {}): LiveObjects<unknown> {
    const live = new LiveDefinition(this.definition as KindDefinition, options as AnyLiveOptions);
    this.definition.setLive(live);
    return live;
  }

  /** A page of the keys of all stored objects, ordered by their bytes in UTF-8. A short page is the last. */
  async keys(options: KeysOptions = {}): Promise<string[]> {
    return await this.definition.binding.caller.keys(this.name, options);
  }

  /** The object of `key`, reached through its owner from any process. */
  at(key: string, options: CallOptions = {}): RemoteObject<T, E> {
    return new RemoteObject(this.definition, key, callOptionsIn(options));
  }

  /** Like {@link Objects.open}: the key's shard must be served here. */
  async open<R>(key: string, block: (turn: Turn<T, E>) => Awaitable<R>, options?: OpenOptions): Promise<R> {
    return await localOf(this).open(key, block, options);
  }

  /** Like {@link Objects.read}: the key's shard must be served here. `at(key).read()` works anywhere. */
  async read(key: string): Promise<T> {
    return await localOf(this).read(key);
  }

  /** Like {@link Objects.watch}: the key's shard must be served here. `at(key).watch()` works anywhere. */
  watch(key: string, options?: WatchOptions): AsyncGenerator<T, void, undefined> {
    return localOf(this).watch(key, options);
  }

  /** The current time on the clock of timers and alarms. The testkit moves it. */
  now(): Date {
    return this.definition.binding.local?.now() ?? new Date();
  }
}

/**
 * Like {@link Objects.watch}, and yields each state as it is stored: JSON text, or the bytes of a codec.
 * All watchers get the same bytes, and must not change them.
 */
export function watchEncoded<T>(
  objects: Objects<T>,
  key: string,
  options: Omit<WatchOptions, "shared"> = {},
): AsyncGenerator<string | Uint8Array, void, undefined> {
  const local = objects instanceof Kind ? localOf(objects) : objects;
  // This is not a method of `Objects`, because services implement that interface in their tests, and a new method would
  // break those.
  if (!(local instanceof LocalKind)) throw new TypeError("objects: expected what shards.objects returns, or a Kind");
  return local.watchEncoded(key, options);
}

/** @internal Checks the option `kinds`. */
export function definitionsIn(kinds: unknown = []): KindDefinition[] {
  if (!Array.isArray(kinds) || !kinds.every((kind) => kind instanceof Kind)) {
    throw new LeaseholdError("INVALID_OPTION", `kinds: ${inspect(kinds)} is not accepted; expected an array of Kind`);
  }
  const twice = kinds.find(({ name }, at) => kinds.findIndex((other) => other.name === name) < at);
  if (twice) throw new LeaseholdError("INVALID_OPTION", `kinds: "${twice.name}" is listed twice`);
  return kinds.map(({ definition }) => definition);
}

function settingsAndBody(given: unknown[]): [object, Body] {
  return (given.length > 1 ? given : [{}, ...given]) as [object, Body];
}

function localOf<T, E>({ definition, name }: Kind<T, E>): LocalKind<T> {
  const { local } = definition.binding;
  if (local) return local;
  throw new LeaseholdError("INVALID_OPTION", `a worker holds no "${name}" objects; call a method, or use at(key)`);
}
