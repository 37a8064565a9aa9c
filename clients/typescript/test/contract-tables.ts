/** The tables of a `box`, as "Tables" in tests/contract/README.md describes them. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { type Kind, Table, type Turn } from "leasehold";
import type { Json } from "./contract-boxes.js";

/** This file runs from build/test. */
export const DDL = readFileSync(new URL("../../../../tests/contract/tables.sql", import.meta.url), "utf8");

/** Every field of a script's row may be missing. */
const OPTIONAL = { optional: true } as const;

function optionalColumns(...fields: string[]): Record<string, typeof OPTIONAL> {
  return Object.fromEntries(fields.map((field) => [field, OPTIONAL]));
}

const SAMPLE_COLUMNS = {
  ...optionalColumns("text", "short", "flag", "small", "big", "ratio", "price", "uuid"),
  ...optionalColumns("at", "day", "data", "words", "list", "doc"),
  odd: { name: `it's "odd"`, optional: true },
} as const;

const INSERTED: Record<string, Table> = {
  ledger: new Table("ledger", { columns: optionalColumns("amount", "team", "receipt") }),
  teams: new Table("teams", { columns: optionalColumns("name") }),
  later: new Table("later", { columns: optionalColumns("name") }),
  samples: new Table("samples", { columns: SAMPLE_COLUMNS }),
};

function converted<T>(text: string | null | undefined, convert: (text: string) => T): T | null {
  return typeof text === "string" ? convert(text) : null;
}

/** JavaScript has no decimals, UUIDs or dates without a time, so those stay strings. */
function sampleOf({ [SAMPLE_COLUMNS.odd.name]: odd, ...row }: Json): object {
  return {
    ...row,
    odd,
    big: converted(row.big, BigInt),
    ratio: converted(row.ratio, Number),
    at: converted(row.at, (text) => new Date(text)),
    data: converted(row.data, (hex) => Buffer.from(hex, "hex")),
  };
}

/** The field `name` of the last note that has one. */
function lastNoted(notes: unknown[], name: string): Json {
  const note: Json = notes.findLast((it) => Object.hasOwn(Object(it), name));
  return note?.[name] ?? null;
}

function memberOf(_: string, notes: unknown[]): Json {
  const member = lastNoted(notes, "member");
  if (member === "broken") throw Object.assign(new Error("no row"), { name: "Broken" });
  return member;
}

function tagsOf(key: string, notes: unknown[]): Json[] {
  const tags: Json[] = lastNoted(notes, "tags") ?? [];
  return tags.map((tag) => ({ box: key, ...tag }));
}

export class BoxTables {
  readonly #names: string[];

  /** @param names The scenario's field `tables`. */
  constructor(names: string[]) {
    this.#names = names;
  }

  get inserts(): Table[] {
    return this.#names.flatMap((name) => INSERTED[name] ?? []);
  }

  deriveFrom(kind: Kind<unknown[]>): void {
    for (const name of this.#names) {
      if (name === "members") {
        kind.table("public.members", { key: "person", columns: optionalColumns("email", "team", "age") }, memberOf);
      } else if (name === "tags") {
        kind.table("tags", { key: "box", columns: optionalColumns("box", "tag", "weight") }, tagsOf);
      } else {
        assert.ok(name in INSERTED, `unknown table: ${name}`);
      }
    }
  }

  insert(box: Turn<unknown[]>, name: string, row: Json): void {
    const table = INSERTED[name] ?? assert.fail(`unknown table: ${name}`);
    box.insert(table, name === "samples" ? sampleOf(row) : row);
  }
}
