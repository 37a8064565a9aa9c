// Three stock clients and an importer edit one document at random. Usage: SEED KILLS.
//
// At each checkpoint all clients are offline, and a newcomer must have all that one of them has heard, and each import that
// was acknowledged. At the end all are equal. To have the application killed, this prints "kill", and awaits a line.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { author, contentOf, docOf, Note, until, Y } from "./clients.mjs";

const [seed, kills] = process.argv.slice(2).map(Number);
const ROUNDS = 4;
const STEPS = 150;
const WORDS = ["a", "word ", "é", "😀", "🙂🙃", "x😎y", "\n"];
const VALUES = [2n ** 63n - 1n, -5n, 2 ** 53, 2 ** 40 + 1, -0, 0.1, "😀", Uint8Array.of(1), { z: 1, a: [2n, null] }];

let draws = 0;
const below = (bound) => createHash("sha256").update(`${seed} ${draws++}`).digest().readUInt32BE() % bound;
const oneOf = (list) => list[below(list.length)];

/** Positions count UTF-16 units, so many of them cut an emoji in half. */
function editText(text) {
  const at = below(text.length + 1);
  const length = Math.min(1 + below(3), text.length - at);
  oneOf([
    () => text.insert(at, oneOf(WORDS)),
    () => text.insert(at, oneOf(WORDS)),
    () => text.insert(text.length, oneOf(WORDS)),
    () => text.delete(at, length),
    () => text.insert(at, "😁"[1]),
    () => length > 0 && text.format(at, length, { mark: draws }),
  ])();
}

function editMap(map) {
  const key = oneOf(["a", "b", "c"]);
  const value = map.get(key);
  if (value instanceof Y.Map && below(4) > 0) editMap(value);
  else if (value instanceof Y.Text && below(4) > 0) editText(value);
  else if (below(6) === 0) map.delete(key);
  else map.set(key, oneOf([new Y.Map(), new Y.Text("😀"), oneOf(VALUES), oneOf(VALUES)]));
}

function editList(list) {
  if (list.length > 0 && below(3) === 0) list.delete(below(list.length), 1);
  else list.insert(oneOf([list.length, below(list.length + 1)]), [draws, { value: oneOf(VALUES) }]);
}

function edit(doc) {
  doc.transact(() => {
    for (let left = 1 + below(2); left > 0; left--) {
      const sort = below(4);
      if (sort === 0) editMap(doc.getMap("map"));
      else if (sort === 1) editList(doc.getArray("list"));
      else editText(doc.getText("text"));
    }
  });
}

function withSeededId(doc) {
  doc.clientID = below(2 ** 32);
  return doc;
}

const note = new Note(`seed-${seed}`);
const tabs = [];
for (let count = 0; count < 3; count++) tabs.push(await note.tab("writer", withSeededId(new Y.Doc())));
const promised = [];

/** Edits an export, and imports those edits in any order. It repeats one that is refused. */
async function importReordered() {
  const { doc, updates } = author();
  Y.applyUpdate(withSeededId(doc), await note.export());
  for (let count = 0; count < 3; count++) edit(doc);

  while (updates.length > 0) {
    const at = below(updates.length);
    const outcome = await note.post("import", updates[at]);
    if (outcome === "stored") promised.push(...updates.splice(at, 1));
    else assert.ok(outcome === "INCOMPLETE_UPDATE" && at > 0, `an import got ${outcome}`);
  }
}

/** A paste that is erased again makes a snapshot pay. */
function pasteAndErase({ doc }) {
  const filler = doc.getText("filler");
  filler.insert(0, "x".repeat(20_000));
  filler.delete(0, 20_000);
}

async function step() {
  const tab = oneOf(tabs);
  const sort = below(50);
  if (sort < 38) edit(tab.doc);
  else if (sort < 40) tab.provider.disconnect();
  else if (sort < 45) tab.provider.connect();
  else if (sort < 46) tab.provider.ws?.terminate();
  else if (sort < 48) pasteAndErase(tab);
  else if (sort < 49) await importReordered();
  else assert.equal(await note.post("append", "server"), "stored");
  await sleep(below(4));
}

/** The clients go on editing while the application dies, and do not return by themselves. */
async function kill() {
  for (const { provider } of tabs) provider.shouldConnect = false;
  const typing = setInterval(() => edit(oneOf(tabs).doc), 2);
  console.log("kill");
  await once(process.stdin, "data");
  clearInterval(typing);
}

async function checkpoint() {
  const stored = Y.snapshot(await note.reload());
  const heard = tabs.flatMap((tab) => tab.heard.splice(0));
  for (const update of [...heard, ...promised]) {
    assert.ok(Y.snapshotContainsUpdate(stored, update), "a newcomer lacks what was heard or promised");
  }
}

for (let round = 0; round < ROUNDS; round++) {
  for (let count = 0; count < STEPS; count++) await step();
  if (round < kills) await kill();
  await checkpoint();
  for (const { provider } of tabs) provider.connect();
}

const [ann] = tabs;
await until("the clients and the store to be equal", async () => {
  const stored = contentOf(docOf(await note.export()));
  return tabs.every(({ doc }) => isDeepStrictEqual(contentOf(doc), stored));
});
assert.deepEqual(contentOf(await note.reload()), contentOf(ann.doc));
assert.equal(await note.savedText(), ann.text.toString().toWellFormed());

const refusals = tabs.flatMap(({ closes }) => closes.filter((code) => code === 1011 || code >= 4000));
assert.deepEqual(refusals, []);
process.exit(0);
