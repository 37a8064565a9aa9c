/**
 * The internal form of the service's own tables. It checks their declarations, and turns rows into text.
 *
 * A turn "inserts" rows into some tables. The rows of a "derived" table are a function of an object's key and state.
 * The holder writes both, and checks each value against its column's type.
 */

import { inspect, types } from "node:util";
import { describe, LeaseholdError } from "../../core/errors.js";
import { isThenable } from "../../core/waiting.js";
import { checkOptionNames, checkUpTo, refuse } from "../checks.js";
import { ObjectError } from "../errors.js";
import { encodeCell } from "../values/cells.js";
import type { TableDeclaration, TablesLine } from "../wire.js";
import type { DerivedTableOptions, OptionalColumn } from "./table.js";

const MAX_VERSION = 2 ** 31 - 1;
/** PostgreSQL cuts a longer name. */
const MAX_NAME_BYTES = 63;
const A_COLUMN = `the name of a column (1 to ${MAX_NAME_BYTES} bytes)`;

interface Column {
  readonly name: string;
  readonly isOptional: boolean;
}

export class TableDefinition {
  readonly name: string;
  /** By the names of their fields, in the order of a row's cells. */
  protected readonly columns: ReadonlyMap<string, Column>;

  constructor(name: string, columns: unknown) {
    const parts = typeof name === "string" ? name.split(".") : [];
    if (parts.length < 1 || parts.length > 2 || !parts.every(isSqlName)) {
      refuse("table", name, `"table" or "schema.table", with 1 to ${MAX_NAME_BYTES} bytes in each part`);
    }

    this.name = name;
    this.columns = columnsIn(columns);
  }

  /** The name with its schema. */
  get fullName(): string {
    return this.name.includes(".") ? this.name : `public.${this.name}`;
  }

  get declaration(): TableDeclaration {
    return { name: this.name, columns: Array.from(this.columns.values(), (column) => column.name) };
  }

  /** The row as JSON text: an array of cells. */
  encodeRow(row: unknown): string {
    if (typeof row !== "object" || !row || Symbol.iterator in row || isThenable(row)) {
      throw this.#invalid(`${inspect(row, { depth: 0 })} is not a row; expected an object with its fields`);
    }

    const fields = row as Record<string, unknown>;
    for (const field of Object.keys(fields)) {
      if (this.columns.has(field) || fields[field] === undefined) continue;
      throw this.#invalid(`the row's field ${JSON.stringify(field)} has no column; add it to the option columns`);
    }

    const cells: string[] = [];
    for (const [field, column] of this.columns) cells.push(this.#encodeField(column, fields[field]));
    return `[${cells.join(",")}]`;
  }

  #encodeField({ name, isOptional }: Column, value: unknown): string {
    if (value === undefined && isOptional) return "null";
    try {
      return encodeCell("its value", value);
    } catch (cause) {
      throw this.#invalid(`the column ${name} cannot be written: ${describe(cause)}`, { cause });
    }
  }

  #invalid(why: string, options?: { cause: unknown }): ObjectError {
    return new ObjectError("INVALID_STATE", `table ${this.name}: ${why}`, options);
  }
}

export type RowsFunction = (key: string, state: unknown) => unknown;

export class DerivedTable extends TableDefinition {
  readonly #key: string;
  readonly #version: number;
  readonly #rowsOf: RowsFunction;

  constructor(name: string, options: DerivedTableOptions<unknown>, rowsOf: RowsFunction) {
    checkOptionNames(options, ["columns", "key", "version"]);
    super(name, options.columns);

    const { key, version = 1 } = options;
    if (!isSqlName(key)) refuse("key", key, A_COLUMN);
    const columnOfField = this.columns.get(key)?.name;
    if (columnOfField !== undefined && !super.declaration.columns.includes(key)) {
      refuse("key", key, `${A_COLUMN} and not of a field, such as ${inspect(columnOfField)}`);
    }
    checkUpTo("version", version, MAX_VERSION);

    const isPlain =
      typeof rowsOf === "function" && !types.isAsyncFunction(rowsOf) && !types.isGeneratorFunction(rowsOf);
    if (!isPlain) refuse("rows", rowsOf, "a function that is not async");

    this.#key = key;
    this.#version = version;
    this.#rowsOf = rowsOf;
  }

  override get declaration(): TableDeclaration {
    return { ...super.declaration, key: this.#key, version: this.#version };
  }

  /** An object's rows as JSON text. The service's function may change `state`, so that must be a copy of its own. */
  rowsText(key: string, state: unknown): string {
    const rowsOf = this.#rowsOf;
    const given = rowsOf(key, state);
    if (given === null) return "[]";
    // A forgotten `return` must not remove the object's rows.
    if (given === undefined) {
      const why = "its function returned undefined; expected a row, an array of rows, or null";
      throw new ObjectError("INVALID_STATE", `table ${this.name}: ${why}`);
    }

    const rows = Array.isArray(given) ? given : [given];
    return `[${Array.from(rows, (row) => this.encodeRow(row)).join(",")}]`;
  }
}

/** The tables of one kind. */
export class KindTables {
  readonly #kind: string;
  readonly #all: TableDefinition[] = [];
  readonly #derived: DerivedTable[] = [];

  constructor(kind: string) {
    this.#kind = kind;
  }

  get derived(): readonly DerivedTable[] {
    return this.#derived;
  }

  /** The line that announces the tables to the holder. A kind without tables has none. */
  get line(): TablesLine | undefined {
    if (this.#all.length === 0) return undefined;
    return { type: "tables", kind: this.#kind, tables: this.#all.map((table) => table.declaration) };
  }

  includes(table: TableDefinition): boolean {
    return this.#all.includes(table);
  }

  add(table: TableDefinition): void {
    if (this.#all.some((other) => other.fullName === table.fullName)) {
      throw new LeaseholdError("INVALID_OPTION", `table: "${table.name}" is defined already for "${this.#kind}"`);
    }

    this.#all.push(table);
    if (table instanceof DerivedTable) this.#derived.push(table);
  }
}

function isSqlName(name: unknown): name is string {
  if (typeof name !== "string" || name.includes("\0") || !name.isWellFormed()) return false;
  return name !== "" && Buffer.byteLength(name) <= MAX_NAME_BYTES;
}

/** Checks the option `columns`. */
function columnsIn(given: unknown): Map<string, Column> {
  if (typeof given !== "object" || !given || Symbol.iterator in given) {
    refuse("columns", given, 'the column of each field, such as { email: true, teamId: "team_id" }');
  }

  const columns = new Map<string, Column>();
  const names = new Set<string>();
  for (const [field, option] of Object.entries(given)) {
    const column = columnIn(field, option);
    if (names.has(column.name)) refuse(`columns.${field}`, column.name, "a column that no other field has");
    names.add(column.name);
    columns.set(field, column);
  }
  return columns;
}

function columnIn(field: string, option: unknown): Column {
  if (option === true && isSqlName(field)) return { name: field, isOptional: false };
  if (isSqlName(option)) return { name: option, isOptional: false };

  const { name = field, optional, ...others } = Object(option) as Partial<OptionalColumn>;
  if (optional === true && isSqlName(name) && Object.keys(others).length === 0) return { name, isOptional: true };
  return refuse(`columns.${field}`, option, `${A_COLUMN}, true, or { name, optional: true }`);
}
