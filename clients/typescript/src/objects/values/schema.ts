/** Checks arguments and results with any validator that follows https://standardschema.dev. */

/** A schema of Zod, Valibot, ArkType or another library that implements Standard Schema. It must be synchronous. */
export interface Schema<Input = unknown, Output = Input> {
  /** What the standard asks of a schema. */
  readonly "~standard": {
    /** The version of the standard. */
    readonly version: 1;
    /** Returns `{ value }` or `{ issues }`. */
    readonly validate: (value: unknown) => unknown;
    /** Only the compiler reads it. */
    readonly types?: Readonly<Record<"input", Input> & Record<"output", Output>> | undefined;
  };
}

/** What a schema accepts. */
export type InputOf<S> = S extends Schema<infer Input, unknown> ? Input : never;
/** What a schema returns. */
export type OutputOf<S> = S extends Schema<unknown, infer Output> ? Output : never;
/** What a list of schemas returns. */
export type OutputsOf<S extends readonly Schema[]> = { -readonly [At in keyof S]: OutputOf<S[At]> };
/** What a list of schemas accepts. The last ones may be left out if they accept `undefined`. */
export type InputsOf<S extends readonly Schema[]> = S extends readonly [infer First, ...infer Rest extends Schema[]]
  ? [undefined, []] extends [InputOf<First>, InputsOf<Rest>]
    ? [InputOf<First>?, ...InputsOf<Rest>]
    : [InputOf<First>, ...InputsOf<Rest>]
  : [];

interface Verdict {
  readonly value?: unknown;
  readonly issues?: readonly { message: string; path?: readonly (PropertyKey | { key: PropertyKey })[] }[];
}

/** @internal */
export function isSchema(value: unknown): value is Schema {
  return typeof Object(value)["~standard"]?.validate === "function";
}

/** @internal Returns the schema's output for `value`, or throws a `TypeError` whose message begins with `name`. */
export function validate(name: string, schema: Schema, value: unknown): unknown {
  const verdict = verdictOf(name, schema, value);
  if (!verdict.issues) return verdict.value;

  // JSON has `null` for `undefined`, so a refused `null` is tried again as a missing value.
  const asMissing = value === null ? verdictOf(name, schema, undefined) : verdict;
  if (!asMissing.issues) return asMissing.value;

  const { message = "it is not accepted", path = [] } = verdict.issues[0] ?? {};
  const steps = Array.from(path, (step) => String(typeof step === "object" ? step.key : step));
  throw new TypeError(`${name}${steps.length > 0 ? ` at ${steps.join(".")}` : ""}: ${message}`);
}

function verdictOf(name: string, schema: Schema, value: unknown): Verdict {
  const verdict = schema["~standard"].validate(value);
  if (!(verdict instanceof Promise)) return verdict as Verdict;
  // The error below takes the place of whatever the schema reports later.
  verdict.catch(() => {});
  throw new TypeError(`${name}: its schema is asynchronous, or has thrown; expected a synchronous one`);
}
