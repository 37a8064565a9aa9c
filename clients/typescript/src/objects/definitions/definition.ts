/**
 * The internal form of what the service has defined: kinds, methods, tasks and tables.
 *
 * Services define these when a module is loaded, before they have joined. So a definition knows nothing of a cluster
 * until `join` or `connect` gives it a `Binding`.
 */

import { types } from "node:util";
import { describe, LeaseholdError, markTooLarge, ValueTooLarge } from "../../core/errors.js";
import type { Caller } from "../caller/caller.js";
import { checkKind, checkMethod, checkTask, refuse } from "../checks.js";
import { invalidField, NotRun, ObjectError } from "../errors.js";
import type { LiveDefinition } from "../live/definition.js";
import type { LocalKind } from "../owner/local.js";
import { parseWithBytes } from "../values/bytes.js";
import { type Encoding, encodeValue, type ValueName } from "../values/encoding.js";
import { fromJsonWithBytes, toJsonWithBytes } from "../values/json.js";
import { type Schema, validate } from "../values/schema.js";
import { checkReadBack } from "../values/stripped.js";
import { MIGRATE_METHOD, type TaskLine } from "../wire.js";
import type { KindOptions } from "./api.js";
import { Method } from "./method.js";
import type { OutputTaskOptions } from "./output.js";
import { Table } from "./table.js";
import { type DerivedTable, KindTables } from "./table-definition.js";

export const MAX_ARGUMENT_BYTES = 1024 * 1024;
export const TASK_DEFAULTS = { tries: 5, timeoutMs: 300_000, limit: 256, keepOutputMs: 3_600_000 };

/** The names of the kinds that were ever bound in this process, by any copy of this package. */
const BOUND_NAMES = Symbol.for("leasehold.boundKinds");

function boundNames(): Set<string> {
  const shared = globalThis as { [BOUND_NAMES]?: Set<string> };
  shared[BOUND_NAMES] ??= new Set();
  return shared[BOUND_NAMES];
}

/** What connects a kind to one executor or worker. */
export interface Binding<T> {
  readonly caller: Caller;
  readonly encoding: Encoding<T>;
  /** The kind's objects in this executor. A worker has none. */
  readonly local?: LocalKind<T>;
  /** Makes the executor run a task. It is called for each task, also one that is defined after joining. */
  readonly serveTask?: (task: TaskFunction) => void;
}

export class KindDefinition<T = unknown> {
  readonly name: string;
  readonly options: KindOptions<T>;
  readonly methods = new Map<string, MethodDefinition>();
  /**
   * A stand-in method, so that `objects migrate` queues like any call. Its body is empty: `MethodRun` does the work.
   */
  readonly migration: MethodDefinition;
  readonly tables: KindTables;
  readonly #tasks = new Map<string, TaskFunction>();
  #live: LiveDefinition | undefined;
  #bindings: Binding<T>[] = [];

  constructor(name: string, options: KindOptions<T>) {
    checkKind(name, options);
    this.name = name;
    this.options = options;
    this.migration = new MethodDefinition(this as KindDefinition, MIGRATE_METHOD, {}, () => {});

    const { inserts = [] } = options;
    if (!Array.isArray(inserts) || !inserts.every((table) => table instanceof Table)) {
      refuse("inserts", inserts, "an array of Table");
    }
    this.tables = new KindTables(name);
    for (const table of inserts) this.tables.add(table.definition);
  }

  addTable(table: DerivedTable): void {
    // The turns that have run so far would have left the table without their rows.
    if (this.#bindings.some(isOpen)) {
      const message = `table: "${table.name}" comes too late, because "${this.name}" is in use; define it before join`;
      throw new LeaseholdError("INVALID_OPTION", message);
    }
    this.tables.add(table);
  }

  addMethod(name: string, settings: MethodSettings, body: Body): MethodDefinition {
    checkMethod(name, settings, body);
    const method = new MethodDefinition(this as KindDefinition, name, settings, body);
    if (this.methods.has(name)) throw definedTwice("method", method);
    this.methods.set(name, method);
    return method;
  }

  addTask(name: string, settings: TaskSettings, body: Body): TaskFunction {
    checkTask(name, settings, body);
    const task = new TaskFunction(this as KindDefinition, name, settings, body);
    if (this.#tasks.has(name)) throw definedTwice("task", task);
    for (const binding of this.#bindings.filter(isOpen)) binding.serveTask?.(task);
    this.#tasks.set(name, task);
    return task;
  }

  setLive(live: LiveDefinition): void {
    if (this.#live) throw new LeaseholdError("INVALID_OPTION", `live: it is defined already for "${this.name}"`);
    for (const { local } of this.#bindings) if (local) live.serve(local as LocalKind<unknown>);
    this.#live = live;
  }

  bind(binding: Binding<T>): void {
    if (binding.local) this.#live?.serve(binding.local as LocalKind<unknown>);
    for (const task of this.#tasks.values()) binding.serveTask?.(task);
    this.#bindings = [...this.#bindings.filter(isOpen), binding];
    boundNames().add(this.name);
  }

  /**
   * The latest binding that is open. If all have closed, it is the most recent binding. Calls through that one fail,
   * because the process has left.
   */
  get binding(): Binding<T> {
    const binding = this.#bindings.findLast(isOpen) ?? this.#bindings.at(-1);
    if (binding) return binding;

    let advice = "list it in the option kinds of join, connect or TestShards";
    if (boundNames().has(this.name)) {
      advice =
        "another copy of it has joined. If its module is evaluated twice, as for a route of Next.js, define the kind " +
        `once and keep it in globalThis. Otherwise ${advice}`;
    }
    throw new LeaseholdError("INVALID_OPTION", `kinds: "${this.name}" is not in use; ${advice}`);
  }
}

function isOpen({ caller }: { caller: Caller }): boolean {
  return !caller.store.closed;
}

function definedTwice(what: string, { fullName }: Signature): LeaseholdError {
  return new LeaseholdError("INVALID_OPTION", `${what}: "${fullName}" is defined already`);
}

/** The function of a method or a task. It gets the turn or the task, and then the arguments. */
export type Body = (...args: unknown[]) => unknown;

export interface MethodSettings {
  readonly args?: readonly Schema[];
  readonly result?: Schema;
  readonly refusal?: Schema;
  readonly mustExist?: boolean;
  readonly creates?: boolean;
}

export type TaskSettings = Partial<OutputTaskOptions> & Pick<MethodSettings, "args">;

/** What methods and tasks share: a name, a body, and the checks of the arguments. */
export abstract class Signature {
  readonly kind: KindDefinition;
  readonly name: string;
  /** The kind's name and its own, as in `room.say`. */
  readonly fullName: string;
  readonly body: Body;
  readonly argumentSchemas: readonly Schema[] | undefined;

  constructor(kind: KindDefinition, name: string, args: readonly Schema[] | undefined, body: Body) {
    this.kind = kind;
    this.name = name;
    this.fullName = `${kind.name}.${name}`;
    this.body = body;
    this.argumentSchemas = args;
  }

  /** The arguments as the body gets them. */
  decodeArguments(text: string): unknown[] {
    try {
      const args = fromJsonWithBytes(text);
      if (!Array.isArray(args)) throw new TypeError("the arguments are not an array");
      const schemas = this.argumentSchemas;
      if (!schemas) return args;
      if (args.length > schemas.length) throw new TypeError(`got ${args.length} arguments; expected ${schemas.length}`);
      return schemas.map((schema, at) => validate(`argument ${at + 1}`, schema, args[at]));
    } catch (cause) {
      throw invalidArgument(this.fullName, cause);
    }
  }

  /**
   * Encodes the arguments, and checks them as their receiver will. A message that its receiver refuses would hold up
   * all later messages between the same two objects for ever.
   */
  encodeArguments(args: readonly unknown[]): string {
    const text = encodeArguments(this.fullName, args);
    if (!this.argumentSchemas) return text;

    const read = this.decodeArguments(text);
    try {
      for (const [at, written] of (parseWithBytes(text) as unknown[]).entries()) {
        checkReadBack(`argument ${at + 1} of ${this.fullName}`, written, read[at]);
      }
    } catch (cause) {
      throw invalidArgument(this.fullName, cause);
    }
    return text;
  }

  /**
   * Encodes a result, a refusal or an item. The schema checks it as it will arrive, so nothing is stored that its
   * reader refuses.
   */
  protected encodeChecked(name: ValueName, value: unknown, schema: Schema | undefined): string {
    const text = encodeValue(name, value);
    if (!schema) return text;

    try {
      checkReadBack(
        `the ${name} of ${this.fullName}`,
        parseWithBytes(text),
        validate(name, schema, parseWithBytes(text)),
      );
    } catch (cause) {
      throw new ObjectError("INVALID_STATE", `${this.fullName}: ${describe(cause)}`, { cause });
    }
    return text;
  }
}

export class MethodDefinition extends Signature {
  readonly isAsync: boolean;
  readonly mustExist: boolean;
  readonly creates: boolean;
  readonly #result: Schema | undefined;
  readonly #refusal: Schema | undefined;

  constructor(kind: KindDefinition, name: string, settings: MethodSettings, body: Body) {
    super(kind, name, settings.args, body);
    this.isAsync = types.isAsyncFunction(body);
    this.mustExist = settings.mustExist ?? false;
    this.creates = settings.creates ?? false;
    this.#result = settings.result;
    this.#refusal = settings.refusal;
  }

  encodeResult(value: unknown): string {
    return this.encodeChecked("result", value ?? null, this.#result);
  }

  /** The result as the caller gets it. */
  checkResult(value: unknown): unknown {
    return this.#result ? validate("result", this.#result, value) : value;
  }

  encodeRefusal(data: unknown): string {
    return this.encodeChecked("refusal", data, this.#refusal);
  }

  /** The data of a rejection as the method declares it. It returns nothing if there is none, or if it does not fit. */
  decodeRefusal(data: unknown): unknown {
    if (!this.#refusal || data === undefined) return data;
    try {
      return validate("refusal", this.#refusal, data);
    } catch {
      // The owner may be of another release. Its caller must still learn that the call was rejected.
      return undefined;
    }
  }
}

export class TaskFunction extends Signature {
  /** The line that announces this task to the holder. */
  readonly line: TaskLine;
  readonly #then: MethodDefinition | undefined;
  readonly #item: Schema | undefined;

  constructor(kind: KindDefinition, name: string, settings: TaskSettings, body: Body) {
    super(kind, name, settings.args, body);
    const { tries = TASK_DEFAULTS.tries, timeoutMs = TASK_DEFAULTS.timeoutMs, limit = TASK_DEFAULTS.limit } = settings;
    const { output, keepOutputMs = TASK_DEFAULTS.keepOutputMs } = settings;
    this.#item = output === true ? undefined : output;
    this.#then = this.#receiver("then", settings.then);
    const onFailure = this.#receiver("onFailure", settings.onFailure);

    this.line = {
      type: "task",
      kind: kind.name,
      task: name,
      tries,
      timeout_ms: timeoutMs,
      limit,
      then: this.#then?.name,
      on_failure: onFailure?.name,
    };
    if (output) this.line.keep_output_ms = keepOutputMs;
  }

  checkHasOutput(): void {
    if (this.line.keep_output_ms) return;
    throw invalidField("output", `the task ${this.fullName} has none; define it with the option output`, NotRun);
  }

  encodeItem(value: unknown): string {
    this.checkHasOutput();
    return this.encodeChecked("item", value, this.#item);
  }

  decodeItem(text: string): unknown {
    try {
      const value = fromJsonWithBytes(text);
      return this.#item ? validate("item", this.#item, value) : value;
    } catch (cause) {
      throw new ObjectError("INVALID_STATE", `${this.fullName}: an item cannot be read: ${describe(cause)}`, { cause });
    }
  }

  /**
   * Encodes the task's result as the argument of `then`, and checks it now. If `then` refused the argument later, its
   * delivery would fail for ever. Without `then`, nobody reads the result.
   */
  encodeResult(value: unknown): string {
    try {
      // `slice` removes the brackets of the list of arguments.
      return this.#then?.encodeArguments([value ?? null]).slice(1, -1) ?? "null";
    } catch (cause) {
      const message = `result: it cannot be sent to ${describe(cause)}`;
      throw new ObjectError("INVALID_STATE", message, { cause }).withFacts({ field: "result" });
    }
  }

  /** Checks the option `then` or `onFailure`, and returns its method. */
  #receiver(option: string, method: unknown): MethodDefinition | undefined {
    if (method === undefined) return undefined;
    if (!(method instanceof Method)) refuse(option, method, "what kind.method returns");
    const { kind, fullName, argumentSchemas } = method.definition;
    if (kind !== this.kind) refuse(option, fullName, `a method of the task's kind "${this.kind.name}"`);
    if (argumentSchemas?.length === 0) refuse(option, fullName, "a method that takes one argument");
    return method.definition;
  }
}

export function encodeArguments(method: string, args: readonly unknown[]): string {
  try {
    // Arguments that are `undefined` at the end are left out, since JSON cannot carry them.
    const given = args.slice(0, args.findLastIndex((value) => value !== undefined) + 1);
    const text = `[${given.map((value, at) => toJsonWithBytes(`argument ${at + 1}`, value)).join(",")}]`;
    const size = Buffer.byteLength(text);
    if (size <= MAX_ARGUMENT_BYTES) return text;
    throw new ValueTooLarge(markTooLarge(`the arguments have ${size} bytes; expected at most ${MAX_ARGUMENT_BYTES}`));
  } catch (cause) {
    throw invalidArgument(method, cause);
  }
}

function invalidArgument(method: string, cause: unknown): NotRun {
  return new NotRun("INVALID_ARGUMENT", `${method}: ${describe(cause)}`, { cause });
}
