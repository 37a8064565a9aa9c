"""The manual's samples of calls, entries, messages and tasks, as it has them. `manual.rs` has those in Rust.

A part's definitions go into an executor and into a worker. The worker runs the part's other samples.
"""

import json
import re
import subprocess
import textwrap

import pytest

from testbed.clusters.local import LocalCluster
from testbed.paths import BIN, NODE, PYTHON, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import PATIENCE

PACKAGE = ROOT / "clients/typescript"
KINDS = {"calls": "stock", "entries": "rooms", "messages": "accounts", "tasks": "chats"}
# The parts that are less than a page, as (page, the heading of their first section, the heading after their last).
PARTS = {
    "calls": ("methods", "Defining a method", "Blocks"),
    "messages": ("messages", "Sending a message", "A recurring job"),
    "tasks": ("tasks", "", "Outputs"),
    "outputs": ("tasks", "Outputs", "Testing"),
}
# The manual joins as under `up`. These executors have separate managers, so `join` also needs addresses.
ADDRESSES = {
    "python": ("join(", 'join("m1:7470", address="10.0.0.7:8080", store="postgres://app@db/shop", '),
    "node": ("join({", 'join("m1:7470", { address: "10.0.0.7:8080", store: "postgres://app@db/shop",'),
}
FENCES = {"python": "python", "node": "ts"}
IMPORTS = {
    "python": """
import asyncio, fastapi, leasehold, uvicorn
from dataclasses import dataclass
from datetime import timedelta
from leasehold import Turn
from leasehold.asgi import ShardMiddleware
from leasehold.testkit import TestShards

async def model(prompt):
    for word in prompt.split():
        yield word
""",
    "node": """
import assert from "node:assert/strict";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { CursorLost, connect, join, Kind, NotRun, Rejected, ShardMiddleware } from "leasehold";
import { TestShards } from "leasehold/testkit";
import type { WebSocket } from "ws";
import { z } from "zod";

async function* model(prompt: string, _signal: AbortSignal) {
  yield* prompt.split(" ");
}
""",
}
EXECUTOR = {
    "python": "app = fastapi.FastAPI()\n{join}\nuvicorn.run(app, port={port})",
    "node": 'const server = createServer();\n{join}\nserver.listen({port}, "127.0.0.1");',
}
WORKER = {
    "python": 'await leasehold.connect("m1:7470", kinds=[stock], store="postgres://app@db/shop").__aenter__()',
    "node": 'await connect("m1:7470", { kinds: [stock], store: "postgres://app@db/shop" });',
}
# What must hold after a page's samples.
CHECKS = {
    ("calls", "python"): """
with leasehold.connect("m1:7470", kinds=[stock], store="postgres://app@db/shop"):
    assert (left, buy(), await stock.at("tea").call("take", 2)) == (7, 4, 2)
    assert shortfall == Shortfall(2)
""",
    ("calls", "node"): """
await connect("m1:7470", { kinds: [stock], store: "postgres://app@db/shop" });
assert.deepEqual([left, await restock.call("tea", 4), await stock.at("tea").call("take", 2)], [7, 10, 8]);
await assert.rejects(restock.call("tea", -1), { code: "INVALID_ARGUMENT" });
assert.deepEqual(shortfall, { missing: 2 });
""",
    ("entries", "python"): """
assert (state, newest, number) == ({}, [], None)
assert [await say.call("lobby", "ann", text) for text in "abc"] == [1, 2, 3]
assert [await trim.call("lobby", keep) for keep in (5, 2, 2)] == [0, 1, 0]
sent = asyncio.Queue()
socket = type("Socket", (), {"send_json": staticmethod(sent.put)})
streaming = asyncio.create_task(stream(socket, None))
first, second = await sent.get(), await sent.get()
resuming = asyncio.create_task(stream(socket, first["cursor"]))
assert (first["text"], await sent.get()) == ("b", second)
lines, ready = [], asyncio.Event()
loading = asyncio.create_task(load(lines, ready))
await ready.wait()
assert [line.text for line in lines] == ["b", "c"]
await say.call("lobby", "bob", "d")
assert await lobby.map("latest").all() == [("ann", 3), ("bob", 4)]
""",
    ("entries", "node"): """
assert.deepEqual([state, newest, number], [{}, [], undefined]);
for (const text of "abc") await say.call("lobby", "ann", text);
const next = (seen: string | null) =>
  new Promise<string>((send) => stream({ send } as WebSocket, seen, new AbortController().signal)).then(JSON.parse);
const first = await next(null);
assert.deepEqual([first.text, (await next(first.cursor)).text], ["a", "b"]);
await say.call("lobby", "bob", "d");
assert.deepEqual(await lobby.map("latest").all(), [["ann", 3], ["bob", 4]]);
""",
    ("messages", "python"): """
await transfer.call("ann", "bob", 30)
await charge.call("ann", 1)
await waive.call("ann")
async for balance in accounts.at("bob").watch():
    if balance == 130:
        break
assert await accounts.at("ann").read() == 69
""",
    ("messages", "node"): """
await transfer.call("ann", "bob", 30);
await charge.call("ann", 1);
await waive.call("ann");
for await (const balance of accounts.at("bob").watch()) if (balance === 130) break;
assert.equal(await accounts.at("ann").read(), 69);
""",
    ("tasks", "python"): """
await ask.call("ann", "a b")
async for state in chats.at("ann").watch():
    if state == "done":
        break
assert await chats.at("ann").log("answer").page() == [(1, "a"), (2, "b")]
""",
    ("tasks", "node"): """
await ask.call("ann", "a b");
for await (const state of chats.at("ann").watch()) if (state === "done") break;
assert.deepEqual(await chats.at("ann").log("answer").page(), [[1, "a"], [2, "b"]]);
""",
}


def samples(part, language, section=""):
    """The samples of a part, or those of one section of its page."""
    page, first, end = PARTS.get(part, (part, "", ""))
    text = (ROOT / f"docs/objects/{page}.md").read_text()
    if section:
        text = re.split("\n##+ ", re.split(f"\n##+ {section}\n", text)[1])[0]
    else:
        text = text[text.index(f"\n## {first}\n") if first else 0 : text.index(f"\n## {end}\n") if end else None]
    found = re.findall(f"```{FENCES[language]}\n(.*?)```", text, re.DOTALL)
    return [re.sub(r"^import .*;\n", "", it, flags=re.MULTILINE) for it in found]


def definitions(page, language):
    return [it for it in samples(page, language) if re.search(r"\.method\b", it)]


def script(language, steps):
    if language == "node":
        return "\n".join([*steps, "process.exit(0);"])
    return "async def main():\n" + textwrap.indent("\n".join(steps), "    ") + "\nasyncio.run(main())"


def build(folder, language, programs, imports=IMPORTS):
    """Returns the command of each program. TypeScript must compile."""
    for name, text in programs.items():
        (folder / f"{name}.{'py' if language == 'python' else 'mts'}").write_text(imports[language] + text)
    if language == "python":
        return [[PYTHON, "-B", folder / f"{name}.py"] for name in programs]
    (folder / "node_modules").mkdir()
    (folder / "node_modules/leasehold").symlink_to(PACKAGE)
    for name in ("zod", "@types", "fastify", "@fastify", "yjs"):
        (folder / "node_modules" / name).symlink_to(PACKAGE / "node_modules" / name)
    options = {"rootDir": ".", "outDir": ".", "noUnusedLocals": False, "declaration": False}
    project = {
        "extends": str(PACKAGE / "tsconfig.json"),
        "compilerOptions": options,
        "include": ["*.mts"],
        "exclude": [],
    }
    (folder / "tsconfig.json").write_text(json.dumps(project))
    subprocess.run([NODE, PACKAGE / "node_modules/.bin/tsc", "-p", folder], check=True, timeout=PATIENCE)
    return [[NODE, folder / f"{name}.mjs"] for name in programs]


@pytest.mark.slow
@pytest.mark.only("python", "node")
@pytest.mark.parametrize("page", KINDS)
def test_the_manuals_samples_do_what_it_says(page, language, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    folder, port = tmp_path_factory.mktemp("m"), free_port()
    defined = definitions(page, language)
    (join,) = (it for it in samples("calls", language) if "join(" in it)
    others = [it for it in samples(page, language) if it not in (*defined, join) and "TestShards" not in it]
    steps = [WORKER[language], *others]
    with LocalCluster(folder) as cluster:
        cluster.cluster(4)

        def program(rest):
            text = "\n".join([*defined, rest.replace("[stock]", f"[{KINDS[page]}]")])
            text = text.replace("m1:7470", cluster.manager_grpc).replace("10.0.0.7:8080", f"127.0.0.1:{port}")
            return text.replace("postgres://app@db/shop", f"sqlite:{folder}/shop.db")

        programs = {
            "executor": program(EXECUTOR[language].format(join=join.replace(*ADDRESSES[language]), port=port)),
            "worker": program(script(language, [*steps, CHECKS[page, language]])),
        }
        executor, worker = build(folder, language, programs)
        Child(cluster, "executor", executor)
        child = Child(cluster, "worker", worker)
        assert child.exit_code() == 0, child.log.read_text()


def run_on_testkit(folder, language, page, steps):
    assert steps
    (command,) = build(folder, language, {"sample": "\n".join([*definitions(page, language), script(language, steps)])})
    subprocess.run(command, check=True, timeout=PATIENCE)


@pytest.mark.slow
@pytest.mark.only("python", "node")
@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_test_of_messages_passes(language, tmp_path):
    run_on_testkit(tmp_path, language, "messages", samples("testing", language, "Calls, messages and timers"))


@pytest.mark.slow
@pytest.mark.only("python")
@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_test_of_tasks_passes(language, tmp_path):
    run_on_testkit(tmp_path, language, "tasks", samples("tasks", language, "Testing"))


@pytest.mark.slow
@pytest.mark.only("node")
@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_typescript_sends_an_output_as_an_event_stream_that_resumes(language, tmp_path):
    check = """
await new TestShards(undefined, 1, { kinds: [chats] }).assignAll();
const id = await ask.call("ann", "a b");
const server = createServer((request, response) => answer("ann", id, request, response));
await new Promise<void>((listening) => server.listen(PORT, "127.0.0.1", listening));
async function read(after: string) {
  const text = await (await fetch("http://127.0.0.1:PORT", { headers: { "last-event-id": after } })).text();
  return [...text.matchAll(/^id: (.*)\\ndata: (.*)\\n\\n/gm)].map(([, id, data = ""]) => ({ id, ...JSON.parse(data) }));
}
const events = await read("");
assert.deepEqual(events.map((it) => it.value ?? it.status), ["a", "b", "succeeded"]);
assert.deepEqual(await read(events[0].id), events.slice(1));
""".replace("PORT", str(free_port()))
    run_on_testkit(tmp_path, language, "outputs", [*samples("outputs", language, "Send it to a browser"), check])
