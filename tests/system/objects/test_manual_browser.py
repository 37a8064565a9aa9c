"""The manual's Python samples of an output, with its `EventSource` in Chromium as the reader."""

import re
import signal

import pytest

from system.objects.test_manual import build, samples
from testbed import calls
from testbed.clusters.local import LocalCluster
from testbed.paths import BIN, NODE, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for

# The model of the first process stalls after two words.
EXECUTOR = """
import contextlib, dataclasses, json, sys
from fastapi.responses import StreamingResponse

async def model(prompt):
    for word in sys.argv[1:]:
        yield await asyncio.Future() if word == "stall" else word

app = fastapi.FastAPI()
{samples}
@app.get("/")
async def page():
    return ""

@app.post("/")
async def begin():
    return await ask.call("ann", "Why?")

shards = leasehold.join("{manager}", address="127.0.0.1:{port}", store="sqlite:{folder}/chat.db", kinds=[chats])
app.add_middleware(ShardMiddleware, shards=shards)
uvicorn.run(app, port={port})
"""
# Prints each text that the answer has had, until the sample closes its stream.
BROWSER = """
import { launch } from "./tests/system/page/harness.mjs";
const [url, id, sample] = process.argv.slice(1);
const browser = await launch();
const tab = await browser.newPage();
tab.on("console", (it) => it.type() === "log" && console.log(it.text()));
await tab.goto(url);
await tab.evaluate(`new Promise((resolve) => {
  const [id, answer] = ["${id}", document.createElement("p")];
  ${sample}
  source.addEventListener("message", () =>
    source.readyState === source.CLOSED ? resolve() : console.log("<" + answer.textContent + ">"));
})`);
await browser.close();
"""


@pytest.mark.slow
def test_j13_the_manuals_event_source_goes_on_after_a_restart_of_its_python_server(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    folder, port = tmp_path_factory.mktemp("m"), free_port()
    address, code = f"127.0.0.1:{port}", "\n".join(samples("outputs", "python"))
    (script,) = re.findall("```js\n(.*?)```", (ROOT / "docs/objects/tasks.md").read_text(), re.DOTALL)
    with LocalCluster(folder) as cluster:
        cluster.cluster(4)
        program = EXECUTOR.format(samples=code, manager=cluster.manager_grpc, port=port, folder=folder)
        (executor,) = build(folder, "python", {"executor": program})
        first = Child(cluster, "first", [*executor, "a", "b", "stall"])
        wait_for("the server", lambda: first.must_run() or calls.passes(address, "/"))
        task = calls.call(address, "POST /").value
        assert calls.call(address, "GET /chats/ann/answers/1").error == (404, "NOT_FOUND")
        assert calls.call(address, f"GET /chats/ann/answers/{task}", Last_Event_ID="x").error == (400, "INVALID_FIELD")

        node = ["env", "-C", ROOT, NODE, "--input-type=module", "--eval", BROWSER]
        browser = Child(cluster, "browser", [*node, f"http://{address}/", task, script])
        wait_for("two words", lambda: browser.must_run() or "<ab>" in browser.log.read_text())
        cluster.stop("first", accepted=(0, -signal.SIGTERM))
        Child(cluster, "second", [*executor, "x", "y"])
        assert browser.exit_code() == 0, browser.log_tail()
        assert re.findall("<(.*)>", browser.log.read_text()) == ["a", "ab", "", "x", "xy"]
        assert "Traceback" not in first.log.read_text()
