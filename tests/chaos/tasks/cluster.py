"""The machines of `make demo NAME=tasks`: those of the shop, with the model's mock and a browser beside the callers."""

import collections
import json
from pathlib import Path
from typing import Any, NamedTuple

from chaos.up.cluster import MACHINES, Shop
from testbed import calls
from testbed.clusters.units import POLL_S, Unit
from testbed.paths import NODE, PYTHON, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for

EVENTS = """SELECT coalesce(json_agg(json_build_array(key, value) ORDER BY number), '[]')
    FROM leasehold_objects.entries WHERE name = 'events'"""
HERE = Path(__file__).resolve().parent
# scripts/run/demos.sh copies the AI SDK's client to its packages.
BROWSER, AI_SDK = HERE / "browser.mjs", ROOT / "target/ai-sdk/client.mjs"


class ModelCall(NamedTuple):
    key: str
    task: str
    unit: str
    text: str
    # running, complete or cut
    state: str


class Service(Shop):
    def __init__(self, folder: str, binaries: str | Path) -> None:
        super().__init__(folder, binaries)
        self.name, self.mock = "conversation", f"{self.host('mock')}:{free_port()}"
        self.application: tuple[object, ...] = (PYTHON, "-m", "conversation.server")

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PROVIDER_URL": f"http://{self.mock}"}

    def start_mock(self) -> None:
        mock = Child(self, "mock", [PYTHON, "-m", "conversation.mock", self.mock])
        wait_for("the mock", lambda: mock.must_run() or calls.passes(self.mock, "/calls"), POLL_S)

    def start_new(self, machine: str, *flags: str) -> Unit:
        return self.start(machine, self.application, *flags, name=self.name)

    def ask_mock(self, request: str) -> Any:
        return calls.call(self.mock, request).value

    def model_calls(self) -> list[ModelCall]:
        """Each prompt ends with its account's key."""
        units = {self.host(it): it for it in MACHINES}
        return [
            ModelCall(it["context"][-1].split()[-1], it["id"], units[it["caller"]], it["text"], it["state"])
            for it in self.ask_mock("GET /calls")["answers"]
        ]

    def model_texts(self) -> dict[str, list[str]]:
        texts = collections.defaultdict(list)
        for it in self.model_calls():
            texts[it.key].append(it.text)
        return texts

    def events(self) -> dict[str, list[dict[str, str]]]:
        logs = collections.defaultdict(list)
        for key, event in json.loads(self.sql(EVENTS)):
            logs[key].append(event)
        return logs

    def keys_in(self, rows: str) -> set[str]:
        """`rows` is a table, and may have a condition."""
        return set(self.sql(f"SELECT DISTINCT key FROM leasehold_objects.{rows}").split())

    def owned_by(self, units: list[Unit], keys: list[str]) -> list[str]:
        owners, names = self.owners(), {it.name for it in units}
        return [it for it in keys if owners[self.shard_of(it)] in names]


class Client:
    """Chromium with one tab for each account, or the AI SDK with one chat for each."""

    def __init__(self, site: Service, program: Path) -> None:
        self.address = f"127.0.0.1:{(port := free_port())}"
        process = Child(site, "client", ["env", "-C", ROOT, NODE, program, port, site.front])
        wait_for(program.name, lambda: process.must_run() or calls.passes(self.address, "/"), POLL_S)

    def do(self, action: str, key: str, argument: str = "") -> Any:
        return calls.call(self.address, f"POST /{action}", [key, argument]).value

    def await_text(self, key: str, selector: str, text: str) -> None:
        what = f"the page of {key} to show {text!r} in {selector}"
        wait_for(what, lambda: any(text in it for it in self.do("read", key, selector)), POLL_S, 120)
