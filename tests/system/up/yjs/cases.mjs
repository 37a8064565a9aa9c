// What the modules for Yjs promise, as stock clients see it. test_yjs.py runs this against each language.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { author, contentOf, docOf, encoding, Note, until, Y } from "./clients.mjs";

const UPDATE = [0, 2];
const PRESENCE = [1];
/** An instance tries a snapshot when its log has grown by less than this. */
const FILLER = "x".repeat(40_000);

function noteTest(name, body) {
  test(name, async () => {
    const note = new Note(randomUUID());
    try {
      await body(note);
    } finally {
      note.close();
    }
  });
}

const textOf = (doc) => doc.getText("text").toString();

/** Leaves a log that a snapshot should replace. */
async function churn(note) {
  const { doc, updates } = author();
  doc.getText("filler").insert(0, FILLER);
  doc.getText("filler").delete(0, FILLER.length);
  for (const update of updates) assert.equal(await note.post("import", update), "stored");
}

noteTest("an import that comes before those it builds on is refused whole, and can be repeated", async (note) => {
  const { doc, text, updates } = author();
  text.insert(0, "one two");
  text.insert(7, " three");
  doc.transact(() => {
    text.delete(0, 4);
    text.insert(9, " four");
  });
  const [first, second, third] = updates;

  assert.equal(await note.post("import", second), "INCOMPLETE_UPDATE");
  assert.equal(await note.post("import", first), "stored");
  assert.equal(await note.post("import", third), "INCOMPLETE_UPDATE");
  assert.equal(textOf(await note.reload()), "one two");

  for (const update of [second, third, second]) assert.equal(await note.post("import", update), "stored");
  await churn(note);
  assert.equal(textOf(await note.reload()), "two three four");
  assert.equal(textOf(docOf(await note.export())), "two three four");
});

noteTest("an import in the encoding V2, cut short, empty or too large is refused", async (note) => {
  const { doc, text, updates } = author();
  text.insert(0, "the only copy");

  const malformed = [Y.encodeStateAsUpdateV2(doc), updates[0].subarray(0, -3), new Uint8Array(), Buffer.from("text")];
  for (const update of malformed) assert.equal(await note.post("import", update), "INVALID_UPDATE");
  assert.equal(await note.post("import", new Uint8Array(64 * 2 ** 20 + 1)), "TOO_LARGE");
  assert.deepEqual(await note.export(), Uint8Array.of(0, 0));
});

noteTest("connected clients hear an import, and an edit of the application", async (note) => {
  const ann = await note.tab();
  const { text, updates } = author();
  text.insert(0, "imported 😀");

  await note.post("import", updates[0]);
  await note.post("append", " and added");
  await ann.awaitText("imported 😀 and added");
  assert.equal(textOf(await note.reload()), "imported 😀 and added");
});

noteTest("an edit that cuts an emoji in half changes no other character", async (note) => {
  const [ann, bob] = [await note.tab(), await note.tab()];
  const edits = [
    () => ann.text.insert(0, "I am 😀 and 😎 today"),
    () => ann.text.delete(6, 1),
    () => ann.text.insert(6, "😁"[1]),
    () => ann.text.insert(13, "-"),
    () => ann.text.insert(ann.text.length, " and tomorrow"),
  ];
  for (const edit of edits) {
    edit();
    await bob.awaitText(ann.text.toString().toWellFormed());
    assert.equal(await note.savedText(), bob.text.toString());
  }

  await note.post("append", "!");
  await churn(note);
  assert.equal(textOf(await note.reload()), "I am \ufffd\ufffd and \ufffd-\ufffd today and tomorrow!");
});

noteTest("values come back from a snapshot and an export as they were written", async (note) => {
  const { doc, text } = author();
  const values = [2n ** 63n - 1n, 5n, 2 ** 53, -0, Number.NaN, Uint8Array.of(0), { z: 1, a: undefined, m: [null] }];
  doc.getArray("list").push([values]);
  for (const [at, value] of values.entries()) doc.getMap("map").set(String(at), value);
  doc.getMap("map").set("part", new Y.Doc({ guid: "part", meta: { z: 1, a: 2 } }));
  text.insert(0, "\ufeffa\0", { link: { z: 1, a: 1e21 } });
  const paragraph = new Y.XmlElement("p");
  doc.getXmlFragment("xml").push([paragraph]);
  paragraph.push([new Y.XmlText("b")]);

  assert.equal(await note.post("import", Y.encodeStateAsUpdate(doc)), "stored");
  await churn(note);
  assert.deepEqual(contentOf(await note.reload()), contentOf(doc));
  assert.deepEqual(contentOf(docOf(await note.export())), contentOf(doc));
});

noteTest("the application reads and edits a document with values that only Yjs can read", async (note) => {
  const ann = await note.tab();
  const deep = JSON.parse(`${"[".repeat(150)}${"]".repeat(150)}`);
  ann.text.insert(0, "ab", { comment: "😀😀".slice(0, 3), number: 2 ** 63, deep });
  ann.doc.getArray("hooks").push([new Y.XmlHook("h")]);
  await (await note.tab()).awaitText("ab");

  await note.post("append", "c");
  await ann.awaitText("abc");
  assert.deepEqual(ann.closes, []);
});

noteTest("an event sends nothing to stock clients", async (note) => {
  const ann = await note.tab();
  await note.post("publish", "");
  await note.post("append", "after");
  await ann.awaitText("after");
  assert.deepEqual(ann.closes, []);
});

noteTest("a document shrinks as in Yjs when its nested parts are deleted", async (note) => {
  const { doc, updates } = author();
  const list = doc.getArray("list");
  list.push(Array.from({ length: 1000 }, (_, x) => new Y.Map(Object.entries({ x, label: "shape" }))));
  list.delete(0, 1000);
  for (const update of updates) await note.post("import", update);

  const exported = await note.export();
  assert.ok(exported.length < 1.2 * Y.encodeStateAsUpdate(doc).length, `it has ${exported.length} bytes`);
});

noteTest("an edit that overtakes another arrives with it", async (note) => {
  const [ann, bob] = [await note.tab(), await note.tab()];
  ann.editUnsent(() => ann.text.insert(0, "skipped "));
  ann.text.insert(8, "sent");

  await bob.awaitText("skipped sent");
  assert.deepEqual(ann.closes, []);
});

noteTest("a client that has set an update aside is served, and nobody gets that update", async (note) => {
  const { text, updates } = author();
  text.insert(0, "missing ");
  text.insert(8, "aside");
  const doc = docOf(updates[1]);
  doc.getText("text").insert(0, "own");

  const bob = await note.tab();
  await note.tab("writer", doc);
  await bob.awaitText("own");
  const eve = await note.tab();
  assert.deepEqual([bob.doc.store.pendingStructs, eve.doc.store.pendingStructs], [null, null]);
});

noteTest("stored updates open in any order, and one that waits outlasts snapshots", async (note) => {
  const { text, updates } = author();
  for (const word of ["one ", "two ", "three ", "four"]) text.insert(text.length, word);
  text.delete(8, 6);
  for (const at of [4, 3, 1, 0]) await note.post("store", updates[at]);
  assert.equal(textOf(await note.reload()), "one two ");

  await churn(note);
  await note.reload();
  const ann = await note.tab();
  await note.post("import", updates[2]);
  await ann.awaitText("one two four");
  assert.equal(textOf(await note.reload()), "one two four");
});

noteTest("a malformed message closes only its sender, and changes nothing", async (note) => {
  const bob = await note.tab();
  const messages = [
    [UPDATE, [1, 1, 7]],
    // Client 7 inserts "a" into the text, and "b" behind its own 100th character.
    [UPDATE, [1, 2, 7, 0, 4, 1, 4, ...Buffer.from("text"), 1, 97, 132, 7, 99, 1, 98, 0]],
    // A text that is not UTF-8, an empty text, an embed that is not JSON, and an empty deletion.
    [UPDATE, [1, 1, 7, 0, 4, 1, 1, 116, 1, 255, 0]],
    [UPDATE, [1, 1, 7, 0, 4, 1, 1, 116, 0, 0]],
    [UPDATE, [1, 1, 7, 0, 5, 1, 1, 116, 3, ...Buffer.from("NaN"), 0]],
    [UPDATE, [0, 1, 7, 1, 0, 0]],
    [PRESENCE, [1, 7, 1, 1, 123]],
    [PRESENCE, [1, 7, 1, 100, 49]],
    [[0, 0], [5]],
    [[2, 0], []],
    [[9], []],
  ];
  for (const [header, body] of messages) {
    const sender = await note.tab();
    sender.send(header, body);
    await sender.awaitRefusal();
  }

  const talker = await note.tab();
  talker.provider.ws.send("text");
  await talker.awaitRefusal();
  assert.deepEqual(bob.closes, []);
  assert.deepEqual(await note.export(), Uint8Array.of(0, 0));
});

noteTest("who may not read hears nothing", async (note) => {
  await note.post("append", "secret");
  const stranger = note.connect("stranger");
  await stranger.awaitRefusal();
  assert.deepEqual(stranger.heard, []);
});

noteTest("who may not write follows the others, also after a break, and is told of a refused edit", async (note) => {
  const [ann, reader] = [await note.tab(), await note.tab("reader")];
  ann.text.insert(0, "one two");
  ann.text.delete(0, 4);
  await reader.awaitText("two");

  reader.provider.disconnect();
  reader.provider.connect();
  ann.text.insert(3, " three");
  await reader.awaitText("two three");
  assert.deepEqual([reader.denials, reader.closes], [0, []]);

  reader.text.delete(0, 4);
  await until("the denial", () => reader.denials > 0);
  reader.text.insert(0, "mine ");
  await reader.awaitRefusal();
  assert.equal(textOf(await note.reload()), "two three");
});

/** Two clients that see each other. They never renew their reports by themselves, so no wait is ended by that. */
async function acquaintances(note) {
  const tabs = [await note.tab(), await note.tab("reader")];
  for (const { awareness } of tabs) {
    clearInterval(awareness._checkInterval);
    awareness.setLocalState({ cursor: 1 });
  }
  await meet(...tabs);
  return tabs;
}

async function meet(ann, bob) {
  await until("both to see each other", () => ann.sees(bob) && bob.sees(ann));
}

noteTest("after a dropped connection, two users see each other without a new report", async (note) => {
  const [ann, bob] = await acquaintances(note);
  bob.provider.shouldConnect = false;
  bob.provider.ws.terminate();
  await until("both to be alone", () => !ann.sees(bob) && !bob.sees(ann));

  bob.provider.connect();
  await meet(ann, bob);
  assert.deepEqual([ann.closes, bob.closes], [[], [1006]]);
});

noteTest("two users see each other when one returns before its old connection is known to be dead", async (note) => {
  const [ann, bob] = await acquaintances(note);
  const old = bob.provider.ws;
  old.close = () => {};
  old.onclose({ code: 1006 });
  await until("bob to return", () => bob.provider.synced);
  await meet(ann, bob);

  old.terminate();
  await note.post("append", "later");
  await ann.awaitText("later");
  assert.ok(ann.sees(bob));
  assert.deepEqual([ann.closes, bob.closes], [[], [1006]]);
});

noteTest("two users see each other when both return to a new instance", async (note) => {
  const [ann, bob] = await acquaintances(note);
  for (const { provider } of [ann, bob]) {
    provider.shouldConnect = false;
    provider.ws.terminate();
  }
  await until("both to be alone", () => !ann.sees(bob) && !bob.sees(ann));
  await note.reload();

  for (const { provider } of [ann, bob]) provider.connect();
  await meet(ann, bob);
  assert.deepEqual([ann.closes, bob.closes], [[1006], [1006]]);
});

function reports(count, state) {
  const encoder = encoding.createEncoder();
  encoding.writeVarUint(encoder, count);
  for (let client = 1; client <= count; client++) {
    encoding.writeVarUint(encoder, client);
    encoding.writeVarUint(encoder, 1);
    encoding.writeVarString(encoder, JSON.stringify(state));
  }
  return encoding.toUint8Array(encoder);
}

noteTest("a connection may report 100 clients, and a state may have 1 MiB", async (note) => {
  const bob = await note.tab();
  for (const body of [reports(1, "x".repeat(2 ** 20)), reports(100, {})]) {
    const sender = await note.tab();
    sender.send(PRESENCE, body);
    await sender.awaitRefusal();
  }
  assert.deepEqual(bob.closes, []);
});
