/** The service's own tables, as it declares them. docs/objects/tables.md is the manual. */

import { checkOptionNames, refuse } from "../checks.js";
import { TableDefinition } from "./table-definition.js";

/**
 * The column of a field that a row may leave out. The column is then set to NULL, and not to its default. For a column
 * that the database fills, such as an id, remove the field from the row's type with `Omit`.
 */
export interface OptionalColumn {
  /** The column's name. Default: the field's name. */
  readonly name?: string;
  /** Says that `undefined` is written as NULL. In other fields it is refused. */
  readonly optional: true;
}

/**
 * The column of each field of `Row`: its name, or `true` if that is the field's name. A field that may be `undefined`
 * needs an {@link OptionalColumn}.
 */
export type Columns<Row> = {
  readonly [Field in keyof Row]-?: unknown extends Row[Field]
    ? string | true | OptionalColumn
    : undefined extends Row[Field]
      ? OptionalColumn
      : string | true;
};

/** The options of {@link Table}. */
export interface TableOptions<Row> {
  /** The columns that are written, such as `{ email: true, teamId: "team_id" }`. The table may have more. */
  columns: Columns<Row>;
}

/** The options of {@link Kind.table}. */
export interface DerivedTableOptions<Row> extends TableOptions<Row> {
  /** The name of the column that holds the object's key. It is filled in, so a row needs no field for it. */
  key: string;
  /** Raise it when the function gives other rows in the same columns. The table is then filled again. Default: 1. */
  version?: number;
}

/** The type of the rows of a {@link Table}. */
export type RowOf<T> = T extends Table<infer Row> ? Row : never;

/**
 * A table of the service's own, into which turns insert rows. List it in a kind's option `inserts`.
 *
 * A field of a row is `null`, a boolean, a number, a `bigint`, a string, a `Date`, a `Uint8Array`, an object that is
 * JSON, or an array of these.
 *
 * A column refuses a `time` with an offset, an unknown label of an enum, and more digits than a `timestamptz` keeps. It
 * also refuses bytes or NUL in JSON, and inner arrays of different lengths. Triggers run with the role's own search
 * path.
 */
// biome-ignore lint/suspicious/noExplicitAny: Only `any` lets a plain `Table` stand for all tables.
export class Table<Row = any> {
  readonly #definition: TableDefinition;

  /** @param name `schema.table`, or `table` for one in the schema `public`. SQLite ignores the schema. */
  constructor(name: string, options: TableOptions<Row>) {
    checkOptionNames(options, ["columns"]);
    this.#definition = new TableDefinition(name, options.columns);
    if (Object.keys(options.columns).length === 0) refuse("columns", options.columns, "one column at least");
  }

  /** The table's name, as it was given. */
  get name(): string {
    return this.#definition.name;
  }

  /** @internal */
  get definition(): TableDefinition {
    return this.#definition;
  }
}
