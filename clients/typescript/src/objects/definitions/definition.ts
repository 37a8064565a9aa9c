/** What the service has defined: kinds and their methods. A definition knows nothing of a cluster until it is bound. */

import { types } from "node:util";
import { describe, LeaseholdError } from "../../core/errors.js";
import type { KindOptions } from "./api.js";
import type { Caller } from "../caller/caller.js";
import { checkKind, checkMethod } from "../checks.js";
import { type Encoding, encodeResult } from "../values/encoding.js";
import { NotRun, ObjectError } from "../errors.js";
import { fromJson, toJson } from "../values/json.js";
import type { LocalKind } from "../owner/local.js";
import { type Schema, validate } from "../values/schema.js";
import { checkReadBack } from "../values/stripped.js";
import type { Warnings } from "../values/warnings.js";

const MAX_ARGUMENT_BYTES = 1024 * 1024;

/** A kind in one executor or worker. */
export interface Binding<T> {
  readonly caller: Caller;
  readonly encoding: Encoding<T>;
  /** A worker has none. */
  readonly local?: LocalKind<T>;
}

export class KindDefinition<T = unknown> {
  readonly name: string;
  readonly options: KindOptions<T>;
  readonly methods = new Map<string, MethodDefinition>();
  #bindings: Binding<T>[] = [];

  constructor(name: string, options: KindOptions<T>) {
    checkKind(name, options);
    this.name = name;
    this.options = options;
  }

  bind(binding: Binding<T>): void {
    this.#bindings = [...this.#bindings.filter(isOpen), binding];
  }

  /** The latest that is open. After the last has closed, it still gives the errors of a process that has left. */
  get binding(): Binding<T> {
    const binding = this.#bindings.findLast(isOpen) ?? this.#bindings.at(-1);
    if (binding) return binding;
    const advice = "list it in the option kinds of join, connect or TestShards";
    throw new LeaseholdError("INVALID_OPTION", `kinds: "${this.name}" is not in use; ${advice}`);
  }
}

function isOpen({ caller }: { caller: Caller }): boolean {
  return !caller.store.closed;
}

export interface Schemas {
  readonly args?: readonly Schema[];
  readonly result?: Schema;
}

export class MethodDefinition {
  readonly kind: KindDefinition;
  readonly name: string;
  /** `room.say` */
  readonly fullName: string;
  readonly body: (...turnAndArguments: unknown[]) => unknown;
  readonly isAsync: boolean;
  readonly #schemas: Schemas;

  constructor(kind: KindDefinition, name: string, schemas: Schemas, body: MethodDefinition["body"]) {
    checkMethod(name, schemas, body);
    this.kind = kind;
    this.name = name;
    this.fullName = `${kind.name}.${name}`;
    this.body = body;
    this.isAsync = types.isAsyncFunction(body);
    this.#schemas = schemas;
    if (kind.methods.has(name)) {
      throw new LeaseholdError("INVALID_OPTION", `method: "${this.fullName}" is defined already`);
    }
    kind.methods.set(name, this);
  }

  /** The arguments as the method gets them. */
  decodeArguments(text: string): unknown[] {
    try {
      const args = fromJson(text);
      if (!Array.isArray(args)) throw new TypeError("the arguments are not an array");
      const schemas = this.#schemas.args;
      if (!schemas) return args;
      if (args.length > schemas.length) throw new TypeError(`got ${args.length} arguments; expected ${schemas.length}`);
      return schemas.map((schema, at) => validate(`argument ${at + 1}`, schema, args[at]));
    } catch (cause) {
      throw invalidArgument(this.fullName, cause);
    }
  }

  /** A sender checks what its receiver will. A bad message would hold up its pair for ever. */
  encodeArguments(args: readonly unknown[], warnings: Warnings): string {
    const text = encodeArguments(this.fullName, args);
    if (!this.#schemas.args) return text;
    const read = this.decodeArguments(text);
    try {
      for (const [at, written] of (JSON.parse(text) as unknown[]).entries()) {
        this.#checkReadBack(`argument ${at + 1}`, written, read[at], warnings);
      }
    } catch (cause) {
      throw invalidArgument(this.fullName, cause);
    }
    return text;
  }

  /** The schema gets the value as it will arrive, so that no turn commits whose caller refuses the result. */
  encodeResult(value: unknown, warnings: Warnings): string {
    const text = encodeResult(value);
    if (!this.#schemas.result) return text;
    try {
      this.#checkReadBack("the result", JSON.parse(text), this.checkResult(JSON.parse(text)), warnings);
    } catch (cause) {
      throw new ObjectError("INVALID_STATE", `${this.fullName}: ${describe(cause)}`, { cause });
    }
    return text;
  }

  #checkReadBack(what: string, written: unknown, read: unknown, warnings: Warnings): void {
    const { strictValues } = this.kind.options;
    checkReadBack(`${what} of ${this.fullName}`, written, read, { strictValues, warnings });
  }

  /** The result as the caller gets it. */
  checkResult(value: unknown): unknown {
    const { result } = this.#schemas;
    return result ? validate("result", result, value) : value;
  }
}

export function encodeArguments(method: string, args: readonly unknown[]): string {
  try {
    const given = args.slice(0, args.findLastIndex((value) => value !== undefined) + 1);
    const text = `[${given.map((value, at) => toJson(`argument ${at + 1}`, value)).join(",")}]`;
    const size = Buffer.byteLength(text);
    if (size <= MAX_ARGUMENT_BYTES) return text;
    throw new RangeError(`the arguments have ${size} bytes; expected at most ${MAX_ARGUMENT_BYTES}`);
  } catch (cause) {
    throw invalidArgument(method, cause);
  }
}

function invalidArgument(method: string, cause: unknown): NotRun {
  return new NotRun("INVALID_ARGUMENT", `${method}: ${describe(cause)}`, { cause });
}
