/** A method of a kind, as callers and senders see it. */

import { callOptionsIn } from "../checks.js";
import { plainDataOf, Rejected } from "../errors.js";
import type { Schema } from "../values/schema.js";
import type { CallOptions } from "./api.js";
import type { MethodDefinition } from "./definition.js";

/** The arguments that a method takes after the key. */
export type ArgumentsOf<M> = M extends Method<infer Args, unknown> ? Args : never;

/** What a caller gets for a method's return value. JSON has `null` for `undefined`. */
export type ResultOf<R> = R extends PromiseLike<infer Value> ? ResultOf<Value> : R extends void ? null : R;

/** The options of {@link Kind.method} beside the schemas of its arguments and its result. */
export interface MethodOptions<Refusal = unknown> {
  /**
   * The schema of the `data` of a `Rejected` that the method throws. The data is checked and decoded as a result is.
   * Default: any JSON value.
   */
  refusal?: Schema<unknown, Refusal>;
  /** If the object is not stored, a call throws `NotFound`, and a message is kept as rejected. Default: `false`. */
  mustExist?: boolean;
  /**
   * A message or a timer creates the object again, even if it was sent before the object was deleted. By default it is
   * kept as rejected.
   */
  creates?: boolean;
}

/** One turn of an object, which any process can call. {@link Kind.method} defines it. */
// biome-ignore lint/suspicious/noExplicitAny: Only `any` lets a plain `Method` stand for all methods.
export class Method<Args extends unknown[] = any, Result = unknown, Refusal = unknown> {
  /** The method's name. */
  readonly name: string;
  /** The name of its kind. */
  readonly kind: string;
  /** @internal */
  readonly definition: MethodDefinition;
  readonly #options: CallOptions;

  /** @internal */
  constructor(definition: MethodDefinition, options: CallOptions) {
    this.name = definition.name;
    this.kind = definition.kind.name;
    this.definition = definition;
    this.#options = options;
  }

  /** @internal */
  get hasOptions(): boolean {
    return Boolean(this.#options.idempotencyKey || this.#options.timeoutMs);
  }

  /**
   * Runs the method once at the owner of `key`, through moves and crashes. It returns when the turn is durable.
   * @throws Rejected, MethodError, NotFound, NotRun or OutcomeUnknown.
   * @throws ObjectError `NESTED_TURN` inside a turn: use `send` there. `INVALID_RESULT` if the method has run, but this
   * process cannot accept its result.
   */
  async call(key: string, ...args: Args): Promise<Result> {
    const { definition } = this;
    return (await definition.kind.binding.caller.call(this.kind, key, definition, args, this.#options)) as Result;
  }

  /** The data of `error`, if it is a `Rejected` whose data fits the method's `refusal`. Otherwise `undefined`. */
  refusalOf(error: unknown): Refusal | undefined {
    if (!(error instanceof Rejected)) return undefined;
    return this.definition.decodeRefusal(plainDataOf(error)) as Refusal | undefined;
  }

  /** The same method, with options for `call`. */
  with(options: CallOptions): Method<Args, Result, Refusal> {
    return new Method(this.definition, { ...this.#options, ...callOptionsIn(options) });
  }
}
