// The twin of people.py and samples.py, which describe it.

import { existsSync } from "node:fs";
import { ConstraintViolated, Kind, Table } from "../../../clients/typescript/dist/index.js";
import { log } from "./events.mjs";
import { hold, route } from "./rooms.mjs";

const POLL_MS = 10;
const optional = (...fields) => Object.fromEntries(fields.map((field) => [field, { optional: true }]));

const MEMBER = optional("email", "team", "age");
const SAMPLE = {
  ...optional("text", "short", "flag", "small", "big", "ratio", "price", "exact"),
  ...optional("at", "day", "clock", "uuid", "data", "mood", "words", "grid", "doc"),
  odd: { name: `it's "odd"; $1 --`, optional: true },
};
/** JavaScript has no decimals, UUIDs, dates without a time or times without a date, so those stay strings. */
const FROM_TEXT = { big: BigInt, ratio: Number, at: (text) => new Date(text), data: (hex) => Buffer.from(hex, "hex") };

const inserted = {
  ledger: new Table("public.ledger", { columns: optional("receipt", "life", "amount", "team", "voucher") }),
  samples: new Table("samples", { columns: SAMPLE }),
};

function sampleOf(given) {
  return Object.fromEntries(Object.entries(given).map(([name, it]) => [name, FROM_TEXT[name]?.(it) ?? it]));
}

function member(key, { email, team, age }) {
  if (existsSync(`hold-rows-${key}`)) log("deriving", key);
  while (existsSync(`hold-rows-${key}`)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, POLL_MS);
  return typeof email === "string" ? { email, team, age } : null;
}

function lowerCaseMember(key, person) {
  const row = member(key, person);
  return row && { ...row, email: row.email.toLowerCase() };
}

function wideMember(key, person) {
  const row = member(key, person);
  return row && { ...row, domain: row.email.split("@")[1] };
}

const tags = (_, person) => Object.entries(person.tags ?? {}).map(([tag, slot]) => ({ tag, slot }));
const lastSample = (_, person) => (person.sample ? sampleOf(person.sample) : null);

const DERIVED = {
  members: ["public.members", { key: "person", columns: MEMBER }, member],
  "members-v2": ["public.members", { key: "person", columns: MEMBER, version: 2 }, lowerCaseMember],
  "members-wide": ["public.members", { key: "person", columns: { ...MEMBER, domain: true } }, wideMember],
  tags: ["tags", { key: "person", columns: { tag: true, slot: true } }, tags],
  samples: ["last_samples", { key: "person", columns: SAMPLE }, lastSample],
};

export function definePeople(tables) {
  const kind = new Kind("person", { initial: () => ({}), inserts: tables.flatMap((name) => inserted[name] ?? []) });
  for (const name of tables) if (name in DERIVED) kind.table(...DERIVED[name]);

  function apply(person, change) {
    const { state } = person;
    state.n = (state.n ?? 0) + 1;
    Object.assign(state, change.set);
    for (const row of change.insert ?? []) {
      state.inserts = (state.inserts ?? 0) + 1;
      state.life ??= row.receipt;
      person.insert(inserted.ledger, { amount: 1, life: state.life, ...row });
    }
    if (change.sample) person.insert(inserted.samples, sampleOf(change.sample));
    if (change.send) person.send(edit, ...change.send);
    if (change.delete) person.delete();
    if (change.erase) person.erase();
    return state.n;
  }
  const edit = kind.method("edit", apply);

  function make({ key, change, way, once }) {
    const options = { idempotencyKey: once };
    if (way !== "block") return edit.with(options).call(key, change);

    async function block(person) {
      const turns = apply(person, change);
      if (change.tag) await hold(change.tag);
      return turns;
    }
    return kind.open(key, block, options);
  }

  async function respond(body) {
    try {
      return await make(body);
    } catch (error) {
      if (error instanceof ConstraintViolated) log("violated", `${error.table} ${error.constraint} ${error.sort}`);
      throw error;
    }
  }
  return { kind, route: route(respond) };
}
