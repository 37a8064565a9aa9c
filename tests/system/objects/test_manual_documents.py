"""The samples of docs/live/documents.md. `manual_documents.rs` has those in Rust."""

import base64
import json
import subprocess

import pycrdt
import pytest

from system.objects.cluster import SHARDS
from system.objects.test_manual import FENCES, build, script
from testbed.pages import block, blocks
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import PATIENCE

pytestmark = [pytest.mark.slow, pytest.mark.only("python", "node", "postgres")]

PAGE = "docs/live/documents.md"
IMPORTS = {
    "python": "import asyncio\nfrom leasehold.testkit import TestShards\n",
    "node": """
import assert from "node:assert/strict";
import { join } from "leasehold";
import { TestShards } from "leasehold/testkit";
import * as Y from "yjs";
""",
}
# The body needs several commits.
WITH_TESTKIT = {
    "python": """
def texts_of(update):
    doc = pycrdt.Doc()
    doc.apply_update(update)
    return [str(doc.get(name, type=pycrdt.Text)) for name in ("title", "body")]

texts = ["Plan", "x" * 5_000_000]
typed = pycrdt.Doc({"title": pycrdt.Text(texts[0]), "body": pycrdt.Text(texts[1])})
async with TestShards(kinds=[notes, lists]) as test:
    await test.assign_all()
    await import_note("plan", typed.get_update())
    assert await notes.at("plan").read() == {"title": "Plan"}
    assert texts_of(await export_note("plan")) == texts
    assert texts_of(await export_note("unknown")) == ["", ""]

    guest = test.connect(editors, "empty", "guest")
    guest.send(pycrdt.create_update_message(typed.get_update()))
    for _ in ("state vector", "presence"):
        await guest.receive()
    assert await guest.closed() == 4403

    ann = test.connect(writers, "shopping", None)
    ann.send('["tea"]')
    assert [await ann.receive(), await ann.receive()] == [b"[]", b'["tea"]']
    assert [it async for it in lists.at("shopping").updates()] == [b'["tea"]']
""",
    "node": """
function textsOf(update: Uint8Array): string[] {
  const doc = new Y.Doc();
  Y.applyUpdate(doc, update);
  return ["title", "body"].map((name) => doc.getText(name).toString());
}

const texts = ["Plan", "x".repeat(5_000_000)];
const typed = new Y.Doc();
typed.getText("title").insert(0, texts[0]!);
const title = Y.encodeStateAsUpdate(typed);
typed.getText("body").insert(0, texts[1]!);

const test = new TestShards(undefined, 16, { kinds: [notes, lists] });
await test.assignAll();
await importNote("plan", Y.encodeStateAsUpdate(typed));
assert.deepEqual(await notes.at("plan").read(), { title: "Plan" });
assert.deepEqual(textsOf(await exportNote("plan")), texts);
assert.deepEqual(textsOf(await exportNote("unknown")), ["", ""]);

const guest = test.connect(editors, "empty", "guest");
guest.send(Uint8Array.of(0, 2, title.length, ...title));
for (const _ of ["state vector", "presence"]) await guest.receive();
assert.equal(await guest.closed(), 4403);

const textOf = (data: string | Uint8Array) => Buffer.from(data).toString();
const ann = test.connect(writers, "shopping");
ann.send('["tea"]');
assert.deepEqual([await ann.receive(), await ann.receive()].map(textOf), ["[]", '["tea"]']);
for await (const update of lists.at("shopping").updates()) assert.equal(textOf(update), '["tea"]');
""",
}
# It imports the updates of one file, appends the entries of another, and writes what `updates` then gives into a third.
IN_CLUSTER = {
    "python": """
import json, pathlib
folder = pathlib.Path(SETTINGS["folder"])
shards = leasehold.join(SETTINGS["managers"], address=SETTINGS["address"], store=SETTINGS["store"], kinds=[notes])
async with shards:
    while len(shards.held()) < SETTINGS["shards"]:
        await asyncio.sleep(0.05)
    for update in json.loads((folder / "updates.json").read_text()):
        await import_note("plan", bytes.fromhex(update))
    while "snapshot" not in (await notes.at("plan").log("leasehold.updates").page(limit=1))[0][1]:
        await asyncio.sleep(0.05)

    async with notes.open("plan") as note:
        for entry in json.loads((folder / "entries.json").read_text()):
            number = note.log("leasehold.updates").append(entry)
            if entry is None:
                note.log("leasehold.updates").delete(number)
    (folder / "read.json").write_text(json.dumps([it.hex() async for it in notes.at("plan").updates()]))
""",
    "node": """
const { readFileSync, writeFileSync } = await import("node:fs");
const { setTimeout: sleep } = await import("node:timers/promises");
const { folder, managers, address, store, shards: count } = SETTINGS;
const listIn = (name: string) => JSON.parse(readFileSync(`${folder}/${name}.json`, "utf8"));

const shards = await join(managers, { address, store, kinds: [notes] });
while (shards.held().length < count) await sleep(50);
for (const update of listIn("updates")) await importNote("plan", Buffer.from(update, "hex"));
const log = notes.at("plan").log("leasehold.updates");
while (!JSON.stringify(await log.page({ limit: 1 })).includes('"snapshot":')) await sleep(50);

await notes.open("plan", (note) => {
  for (const entry of listIn("entries")) {
    const number = note.log("leasehold.updates").append(entry);
    if (entry === null) note.log("leasehold.updates").delete(number);
  }
});
const read = [];
for await (const update of notes.at("plan").updates()) read.push(Buffer.from(update).toString("hex"));
writeFileSync(`${folder}/read.json`, JSON.stringify(read));
""",
}


def program(folder, language, steps):
    """The command that runs the page's samples, and then `steps`."""
    samples = [text for fence, text in blocks(PAGE) if fence == FENCES[language]]
    (command,) = build(folder, language, {"sample": "\n".join([*samples, script(language, [steps])])}, IMPORTS)
    return command


@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_note_is_stored_exported_and_imported(language, tmp_path):
    subprocess.run(program(tmp_path, language, WITH_TESTKIT[language]), check=True, timeout=PATIENCE)


def history():
    """Updates that leave a snapshot in parts, an update in parts, and a small one. Also their text."""
    doc = pycrdt.Doc()
    text = doc.get("body", type=pycrdt.Text)
    updates = []
    doc.observe(lambda event: updates.append(event.update))

    text += "a" * 3_000_000
    del text[100:]
    text += "b" * 1_000_000
    text += "c" * 600_000
    text += "d"
    return updates, str(text)


def test_the_query_gives_the_updates_that_the_library_reads(fresh, language):
    updates, text = history()
    data = base64.b64encode(b"\0\0\0\1x").decode()
    # A snapshot without its middle, a part without its start, the page's batch, and an update without its end.
    gap = None
    entries = [{"data": data, "more": True, "snapshot": True}, gap, {"data": data, "part": 2, "snapshot": True}]
    entries += [gap, {"data": data, "part": 1}]
    entries += [json.loads(block(PAGE, '{"data"')), {"data": data, "more": True}]
    (fresh.folder / "updates.json").write_text(json.dumps([it.hex() for it in updates]))
    (fresh.folder / "entries.json").write_text(json.dumps(entries))

    fresh.cluster(SHARDS)
    settings = {"folder": str(fresh.folder), "managers": fresh.manager_grpc, "store": fresh.store, "shards": SHARDS}
    settings["address"] = f"127.0.0.1:{free_port()}"
    steps = f"{'const ' if language == 'node' else ''}SETTINGS = {json.dumps(settings)};{IN_CLUSTER[language]}"
    executor = Child(fresh, "executor", program(fresh.folder, language, steps))
    assert executor.exit_code() == 0, executor.log_tail()

    found = [update for (update,) in fresh.sql(block(PAGE, "WITH RECURSIVE"))]
    assert [it.hex() for it in found] == json.loads((fresh.folder / "read.json").read_text())
    # The snapshot, two later imports, and the page's batch.
    assert len(found) == 1 + 2 + 2
    assert found[-2:] == [b"\1", b"\2\3"]

    doc = pycrdt.Doc()
    for update in found[:-2]:
        doc.apply_update(update)
    assert str(doc.get("body", type=pycrdt.Text)) == text
