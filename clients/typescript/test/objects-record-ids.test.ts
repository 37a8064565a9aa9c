import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { Kind } from "leasehold";
import { TestShards } from "leasehold/testkit";

/** Makes the next value from the one that was read. `null` deletes the entry. */
type Step = ((read: object) => unknown) | null;

/** Draws whole numbers below a bound. */
function seeded(seed: number): (bound: number) => number {
  let count = 0;
  return (bound) => createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32BE() % bound;
}

/** The older release does not know the field `new`. */
const known = (row: unknown): unknown => JSON.parse(JSON.stringify(row, (key, it) => (key === "new" ? undefined : it)));

/** What a map, a log and a state of a kind hold, after the older release has read `row` and taken the steps. */
async function putOver(row: object, ...steps: Step[]): Promise<unknown[]> {
  let isOlder = false;
  const parse = (stored: unknown) => (isOlder ? known(stored) : stored);
  const kind = new Kind<unknown>("flight", { initial: () => null, parse, entries: { all: { parse } } });
  await new TestShards(undefined, 1, { kinds: [kind] }).assignAll();
  await kind.open("a", (turn) => {
    turn.state = row;
    turn.map("all").put("k", row);
    turn.log("all").append(row);
  });
  isOlder = true;
  await kind.open("a", async (turn) => {
    const [map, log] = [turn.map("all"), turn.log("all")];
    const [inMap, inLog] = [(await map.get("k")) as object, (await log.get(1)) as object];
    for (const step of steps) {
      if (step) {
        map.put("k", step(inMap));
        log.put(1, step(inLog));
        turn.state = step(turn.state as object);
      } else {
        map.delete("k");
        log.delete(1);
      }
    }
  });
  isOlder = false;
  return [await kind.at("a").map("all").get("k"), await kind.at("a").log("all").get(1), await kind.read("a")];
}

/** A guest's row before and after a turn that gives some guests another id. All guests look alike. */
function drawGuest(draw: (bound: number) => number, depth: number, isInNew = false): [object, object] {
  const [number, form, isOther] = [draw(2 ** 32), draw(3), draw(10) < 3];
  const isNew = isInNew || isOther;
  const parts = Array.from({ length: depth ? 4 : 0 }, () => drawGuest(draw, depth - 1, isNew));
  const row = (side: number): object => {
    const [partner = null, seated, ...friends] = parts.map((it) => it[side]);
    const [id, unknown] = [side && isOther ? number + 1 : number, side && isNew ? {} : { new: number }];
    const own = { id: [id, `${id}`, { number: id }][form], name: "Kim", ...unknown };
    const addresses = { home: { city: "Rome", ...unknown }, work: { city: "Rome" } };
    return { ...own, ...addresses, partner, friends, seats: seated ? { id: seated } : {} };
  };
  return [row(0), row(1)];
}

test("K11: a record with another id inherits nothing, wherever it stands", async () => {
  for (let seed = 0; seed < 40; seed++) {
    const [before, after] = drawGuest(seeded(seed), 1 + (seed % 2));
    assert.deepEqual(await putOver(before, () => known(after)), [after, after, after], `seed ${seed}`);
  }
});

test("K11: an entry with another id, or after a delete, inherits nothing", async () => {
  for (let seed = 0; seed < 60; seed++) {
    const draw = seeded(seed);
    const ids = [...Array.from({ length: draw(3) }, () => draw(4)), draw(3)].map((at) => [null, 1, 2, "delete"][at]);
    const steps = ids.map((id) => (id === "delete" ? null : () => ({ id })));
    const expected = { id: ids.at(-1), ...(ids.includes(2) || ids.includes("delete") ? {} : { new: 1 }) };
    assert.deepEqual((await putOver({ id: 1, new: 1 }, ...steps)).slice(0, 2), [expected, expected], `seed ${seed}`);
  }
});

test("K11: another id counts in a spread, within an item and after a move, but not on the same object", async () => {
  const ann = { id: "ann", new: 1 };
  const cases: [object, Step, object][] = [
    [ann, (read) => ({ ...read, id: "bob" }), { id: "bob" }],
    [[{ guest: ann }], () => [{ guest: { id: "bob" } }], [{ guest: { id: "bob" } }]],
    [{ a: ann, b: { id: "bob" } }, () => ({ a: { id: "bob" } }), { a: { id: "bob" } }],
    [ann, (read) => Object.assign(read, { id: "anne" }), { id: "anne", new: 1 }],
  ];
  for (const [row, step, after] of cases) assert.deepEqual(await putOver(row, step), [after, after, after], `${step}`);
});
