/** Declarations of tables that plain JavaScript can get wrong. tables-types.ts has those that the compiler refuses. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { join, Kind, Table } from "leasehold";
import { running } from "./chat.js";
import { recorder, ScriptedHolder } from "./support.js";

const columns = { email: true } as const;
const { logger } = recorder();
const noRow = (): null => null;
const people = (inserts?: Table[]) => new Kind("person", { initial: () => 0, inserts });

function assertRefused(declare: () => unknown, message: RegExp): void {
  assert.throws(declare, { code: "INVALID_OPTION", message });
}

test("a table's name has at most a schema before it", () => {
  for (const name of ["", "a.", ".a", "a.b.c", "é".repeat(32), "a\0", "\ud800", undefined]) {
    assertRefused(() => new Table(name as string, { columns }), /^table: /);
  }
  for (const name of [`my schema.it's "odd"`, `${"s".repeat(63)}.${"t".repeat(63)}`]) {
    assert.equal(new Table(name, { columns }).name, name);
  }
});

test("a wrong column is refused by its field", () => {
  const declare = (given: unknown) => () => new Table("members", { columns: given as never });
  for (const given of [undefined, ["email"], new Map(), {}]) assertRefused(declare(given), /^columns: /);
  for (const email of ["", "a\0", "x".repeat(64), false, null, {}, { name: "e" }, { optional: true, nmae: "e" }]) {
    assertRefused(declare({ email }), /^columns\.email: /);
  }
  assertRefused(declare({ email: true, mail: "email" }), /^columns\.mail: .*no other field/);
  assert.throws(() => new Table("members", { columns, key: "person" } as never), /^TypeError: options: /);
});

test("a derived table needs the name of its key's column, a whole version, and a function that is not async", () => {
  const declare = (options: object, rows: unknown) => () => people().table("members", options as never, rows as never);
  assertRefused(declare({ columns }, noRow), /^key: /);
  assertRefused(declare({ columns: { personId: "person_id" }, key: "personId" }, noRow), /^key: .*'person_id'/);
  for (const version of [0, 1.5, "2"]) assertRefused(declare({ columns, key: "person", version }, noRow), /^version: /);
  for (const rows of [undefined, async () => null, function* () {}]) {
    assertRefused(declare({ columns, key: "person" }, rows), /^rows: /);
  }
});

test("a kind lists only tables, and each once, however its name is written", () => {
  const members = new Table("members", { columns });
  assertRefused(() => people(["members" as never]), /^inserts: /);
  assertRefused(() => people([members, members]), /"members" is defined already/);
  assertRefused(() => people([members]).table("public.members", { key: "person", columns }, noRow), /defined already/);
});

test("a table cannot be added to a kind that is in use", async () => {
  const kind = people();
  await running([kind]);
  assertRefused(() => kind.table("members", { key: "person", columns }, noRow), /define it before join$/);
});

test("a holder without tables fails the join of a kind that has some", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  const kinds = [people([new Table("members", { columns })])];
  const joining = join("m:1", { name: "a", socket: holder.path, store: "sqlite:unused", logger, kinds });
  await assert.rejects(joining, { code: "UNSUPPORTED_VERSION", message: /"person" has tables/ });
});

test("a holder without tables serves a kind that has none, and refuses a later one that has some", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  const shards = await holder.join({ store: "sqlite:unused", logger, kinds: [people()] });
  const inserts = [new Table("members", { columns })];
  assert.throws(() => shards.objects("late", { initial: () => 0, inserts }), { code: "UNSUPPORTED_VERSION" });
});
