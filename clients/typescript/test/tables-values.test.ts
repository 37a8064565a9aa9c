/** JavaScript's own values in rows, the testkit's SQL, and the HTTP responses for tables. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { ConstraintViolated, join, Kind, Table, TableUnavailable } from "leasehold";
import { TestShards, withoutManager } from "leasehold/testkit";
import { encodeCell } from "#internal/objects/values/cells";
import { running } from "./chat.js";
import { FRAMEWORKS, POST } from "./frameworks.js";
import { serving } from "./serving.js";

const DDL = `
  CREATE TABLE samples (big BIGINT, seen_at TIMESTAMPTZ, data BYTEA, note TEXT DEFAULT 'default');
  CREATE TABLE members (person TEXT PRIMARY KEY, email TEXT);`;

interface Sample {
  big: bigint;
  seenAt: Date;
  data: Uint8Array;
  note?: string;
}

const SAMPLE: Sample = {
  big: 2n ** 63n - 1n,
  seenAt: new Date("2027-01-02T03:04:05.678Z"),
  data: Uint8Array.of(0, 255),
};
const samples = new Table<Sample>("samples", {
  columns: { big: true, seenAt: "seen_at", data: true, note: { optional: true } },
});

/** @param member What the function of the table `members` returns. */
async function sampling(member: unknown = null) {
  const kind = new Kind("box", { initial: () => 0, inserts: [samples] });
  kind.table<{ email: string }>(
    "members",
    { key: "person", columns: { email: true } },
    (key) => (key === "a" ? member : undefined) as never,
  );
  const { cluster } = await running([kind], { ddl: DDL });
  const insert = (row: unknown) => kind.open("a", (turn) => turn.insert(samples, row as Sample));
  const change = (key: string) => kind.open(key, (turn) => turn.state++);
  return { cluster, insert, change };
}

test("X1: each value has one text as a cell", () => {
  const cells: [unknown, string][] = [
    [-(2n ** 70n), "-1180591620717411303424"],
    [-0, "0"],
    [new Date("2027-01-02T03:04:05.678+02:00"), '"2027-01-02T01:04:05.678Z"'],
    [Buffer.from("..\0\xff", "latin1").subarray(2), '{"bytes":"AP8="}'],
    [
      runInNewContext("[new Date(0), Uint8Array.of(1), {}]"),
      '["1970-01-01T00:00:00.000Z",{"bytes":"AQ=="},{"json":{}}]',
    ],
    [[[1n, null], [true]], "[[1,null],[true]]"],
    [{ b: { d: 1, c: 2 }, a: [], none: undefined }, '{"json":{"a":[],"b":{"c":2,"d":1}}}'],
    [{ bytes: "AA==" }, '{"json":{"bytes":"AA=="}}'],
    ["😀\\ud800", '"😀\\\\ud800"'],
  ];
  for (const [value, text] of cells) assert.equal(encodeCell("it", value), text);
});

test("X1: a value that would not arrive as it was given is refused with its table and column", async () => {
  const { cluster, insert } = await sampling();
  const circle: unknown[] = [];
  circle.push(circle);
  const simple = [
    undefined,
    Number.NaN,
    -Infinity,
    new Date(Number.NaN),
    new Set(),
    new Uint16Array(),
    () => 1,
    Symbol(),
  ];
  const nested = [[undefined], Array(1), circle, { at: new Date() }, { big: 1n }, { data: new Uint8Array() }];
  const surrogates = ["\\\ud800", ["\udc00"], { text: "\ud800" }, { "\ud800": 1 }];
  for (const seenAt of [...simple, ...nested, ...surrogates]) {
    const message = /^table samples: the column seen_at cannot be written: its value/;
    await assert.rejects(insert({ ...SAMPLE, seenAt }), { code: "INVALID_STATE", message });
  }
  assert.deepEqual(cluster.sql("SELECT * FROM samples"), []);
});

test("X1: a bigint, a Date and bytes arrive, and a missing optional field is NULL", async () => {
  const { cluster, insert } = await sampling();
  await insert(SAMPLE);
  const rows = cluster.sql("SELECT big, strftime('%H:%M:%f', seen_at) AS time, data, note FROM samples");
  assert.deepEqual(rows, [{ big: SAMPLE.big, time: "03:04:05.678", data: SAMPLE.data, note: null }]);
});

test("X1: a field without a column is refused by its name, unless it is undefined", async () => {
  const { insert } = await sampling();
  await assert.rejects(insert({ ...SAMPLE, notes: "n" }), { code: "INVALID_STATE", message: /samples.*"notes"/ });
  await insert({ ...SAMPLE, notes: undefined });
});

test("X1: only an object is a row", async () => {
  const { insert } = await sampling();
  for (const row of [null, "text", [SAMPLE], new Map(), Promise.resolve(SAMPLE)]) {
    await assert.rejects(insert(row), { code: "INVALID_STATE", message: /is not a row/ });
  }
});

test("X2: a function that returns undefined or a promise fails its turn", async () => {
  const { change } = await sampling(Promise.resolve(null));
  await assert.rejects(change("a"), { code: "INVALID_STATE", message: /^table members: .*is not a row/s });
  await assert.rejects(change("b"), { code: "INVALID_STATE", message: /^table members: .*returned undefined/ });
});

test("X6: sql takes parameters, gives a bigint only beyond 2^53, and survives a wrong statement", () => {
  const cluster = new TestShards();
  assert.throws(() => cluster.sql("SELECT * FROM missing"), { code: "FAILED", message: /missing/ });
  assert.throws(() => cluster.sql("SELECT ?", undefined), /^TypeError: parameters\[0\] is undefined/);

  const values = { safe: 2 ** 53 - 1, long: -(2n ** 53n) - 1n, text: "12345678901234567", data: SAMPLE.data };
  assert.deepEqual(cluster.sql("SELECT ? AS safe, ? AS long, ? AS text, ? AS data", ...Object.values(values)), [
    values,
  ]);
});

test("X6: wrong DDL fails the testkit's constructor", () => {
  assert.throws(() => new TestShards(undefined, 1, { ddl: "CREATE TABEL t (a)" }), { message: /TABEL/ });
  assert.throws(() => new TestShards(undefined, 1, { ddl: [DDL] as never }), /^TypeError: ddl: /);
});

test("X6: withoutManager takes DDL", async () => {
  const kind = new Kind("box", { initial: () => 0, inserts: [samples] });
  const start = () => join("m:1", { name: "a", store: "sqlite:unused", kinds: [kind] });
  const { test: cluster } = await withoutManager(start, { ddl: DDL });
  await kind.open("a", (turn) => turn.insert(samples, { ...SAMPLE, note: "n" }));
  assert.deepEqual(cluster.sql("SELECT note FROM samples"), [{ note: "n" }]);
});

for (const [name, mount] of Object.entries(FRAMEWORKS)) {
  test(`${name}, X3: a refusal by a constraint is a 409 with its three fields, and without its text`, async (t) => {
    const { server, call } = await serving(t);
    const violation = { table: "public.members", constraint: "one_email", sort: "unique" } as const;
    await mount(server, () => Promise.reject(new ConstraintViolated("ann@example.org is taken", violation)));

    const { status, headers, body } = await call("/", POST, "{}");
    const { reason, table, constraint, sort } = JSON.parse(body);
    assert.deepEqual([status, reason, headers["retry-after"]], [409, "CONSTRAINT_VIOLATED", undefined]);
    assert.deepEqual({ table, constraint, sort }, violation);
    assert.doesNotMatch(body, /ann@/);
  });

  test(`${name}, X4: an unavailable table is a 503 with Retry-After, and only the log has its text`, async (t) => {
    const { server, call, logs } = await serving(t);
    await mount(server, () => Promise.reject(new TableUnavailable("public.members is locked")));

    const { status, headers, body } = await call("/", POST, "{}");
    assert.deepEqual([status, JSON.parse(body).reason, headers["retry-after"]], [503, "TABLE_UNAVAILABLE", "1"]);
    assert.doesNotMatch(body, /members/);
    assert.equal(logs.filter((line) => line.includes("public.members is locked")).length, 1);
  });
}
