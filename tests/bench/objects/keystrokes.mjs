// Prints the Yjs updates of one typist, in base64, one on each line. Each inserts or deletes one character.
// Usage: FIRST_EDITS EDITS. The first edits, if there are any, are printed as one update.

import { createRequire } from "node:module";

const Y = createRequire(new URL("../../../clients/typescript/", import.meta.url))("yjs");

const LETTERS = "abcdefghijklmnopqrstuvwxyz    ";
// Of each 40 edits, 30 insert and 10 delete. Then the cursor jumps.
const INSERTS = 30;
const DELETES = 10;
const JUMP = 2000;

const [firstEdits, edits] = process.argv.slice(2).map(Number);
const doc = new Y.Doc();
doc.clientID = 3_000_000_000;
const text = doc.getText("text");
let cursor = 0;
let seed = 1;

function randomBelow(end) {
  seed = (seed * 48271) % 2147483647;
  return seed % end;
}

function edit(number) {
  const step = number % (INSERTS + DELETES);
  if (step === 0) cursor = Math.max(0, Math.min(text.length, cursor + randomBelow(2 * JUMP) - JUMP));

  if (step < INSERTS) text.insert(cursor++, LETTERS[randomBelow(LETTERS.length)]);
  else text.delete(--cursor, 1);
}

const updates = [];
for (let number = 0; number < firstEdits; number++) edit(number);
if (firstEdits > 0) updates.push(Y.encodeStateAsUpdate(doc));

doc.on("update", (update) => updates.push(update));
for (let number = 0; number < edits; number++) edit(firstEdits + number);
console.log(updates.map((update) => Buffer.from(update).toString("base64")).join("\n"));
