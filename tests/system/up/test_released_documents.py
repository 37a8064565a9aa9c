"""The shared documents, the strikes and the held keys that 0.1.7 stored open whole.

documents.json has each document's title, and the length, end and hash of its body. It also has the work of each key that
has stalled its process, and how often. Two strikes make a hold.
"""

import asyncio
import contextlib
import hashlib
import json
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pycrdt
import pytest

from system.up.released import COMPAT, Released
from testbed import calls, commands
from testbed.clusters.local import LONG
from testbed.marks import slow
from testbed.paths import BIN, PYTHON
from testbed.ports import free_port
from testbed.processes import Child
from testbed.stores.postgres import postgres_url
from testbed.waiting import wait_for

RELEASE = COMPAT / "bca6801c"
STORED = json.loads((RELEASE / "documents.json").read_text())
DOCUMENTS = STORED["documents"]
HELD = {key: work for key, (work, strikes) in STORED["strikes"].items() if strikes == 2}
STRIKES_ROW = "kind = '#strikes'"
STALL_TIMEOUT_S = 4
POLL_S = 0.2


class ReleasedDocuments(Released):
    """On SQLite, the service runs beside a manager without data, because `dev` holds no key."""

    release, kind_names = RELEASE, ("room",)
    service = Path(__file__).resolve().with_name("released_documents.py")

    def __init__(self, folder: str, postgres: str | None) -> None:
        super().__init__(folder, postgres, STORED["cluster"])
        self.given = STORED["given"]["postgres" if postgres else "sqlite"]

    def restore(self) -> None:
        """Strikes count for ten minutes, so they are made as young as they were."""
        if self.is_up:
            self.unpack("postgres-documents", 0)
        else:
            (self.folder / "kept").mkdir()
            commands.run("tar", "-xf", RELEASE / "sqlite-documents.tar.xz", "-C", self.folder / "kept")

        records = self.strikes()
        age_ms = int(time.time() * 1000) - max(it["struck_at"] for it in records)
        for record in records:
            record["struck_at"] += age_ms
            if record["hold"]:
                record["hold"]["until"] += age_ms
        self.rows(f"UPDATE breakers SET state = '{json.dumps({'records': records})}' WHERE {STRIKES_ROW} RETURNING 1")

    def strikes(self) -> list[dict[str, Any]]:
        [[state]] = self.rows(f"SELECT state FROM breakers WHERE {STRIKES_ROW}")
        return json.loads(state)["records"]

    def start_service(self, stall_timeout: float = LONG) -> None:
        (self.folder / "stall_timeout").write_text(str(stall_timeout))
        if self.is_up:
            unit = self.up("unit", "--key", "query:key", "--", PYTHON, self.service).await_ready()
            self.manager_grpc, self.public = unit.address("manager_grpc"), unit.public
        else:
            settings = ("store.url=memory:", f"cluster.name={self.name}", f"cluster.shard_count={self.shards}")
            self.manager_grpc = self.serve("manager", "shard-manager", "serve", *settings, f"lease.duration={LONG:g}s")
            port = free_port()
            self.public = f"127.0.0.1:{port}"
            variables = {"HOST": "127.0.0.1", "PORT": str(port), "LEASEHOLD_EXECUTOR": str(BIN / "shard-executor")}
            Child(self, "service", [PYTHON, self.service, self.manager_grpc, self.name, self.store], variables)
        wait_for("the service", lambda: calls.succeeds(self.public, "POST /method?key=new"), POLL_S)
        self.await_balance(1)

    def work(self, work: str, key: str, **more: str) -> calls.Answer:
        return calls.call(self.public, f"POST /{work}?{urlencode({'key': key} | more)}")

    def runs(self, work: str, key: str) -> bool:
        return self.work(work, key).status == 200

    def retry(self, work: str, key: str) -> None:
        """Exit code 75 means "try again". It comes while the leader has only the report from before the epochs were raised."""

        def is_retried() -> bool:
            ended = self.run("objects", "retry", "room", key)
            assert ended.returncode in (0, 75) or self.runs(work, key), ended.stderr
            return ended.returncode != 75

        wait_for(f"the retry of {key}", is_retried, POLL_S)

    def shown_holds(self) -> set[str]:
        problems = (self.report("status") or {}).get("problems", [])
        return {it["object"]["key"] for it in problems if it["what"] == "key held"}

    def content(self, updates: Iterable[bytes]) -> dict[str, str]:
        doc = pycrdt.Doc()
        for update in updates:
            doc.apply_update(update)
        return self.program["content"](doc)

    def exported(self) -> dict[str, dict[str, str]]:
        """The content of each document, as a worker reads it."""

        async def export() -> dict[str, list[bytes]]:
            async with self.worker():
                return {key: [it async for it in self.kinds["room"].at(key).updates()] for key in DOCUMENTS}

        return {key: self.content(updates) for key, updates in asyncio.run(export()).items()}


@pytest.fixture
def old(request: pytest.FixtureRequest, folder: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ReleasedDocuments]:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    server = request.getfixturevalue("server") if request.param == "postgres" else None
    with ReleasedDocuments(folder, server and postgres_url(server.port, server.create_database())) as old:
        old.restore()
        yield old
        old.print_logs(25)


def digest(content: dict[str, str]) -> list[object]:
    body = content["body"]
    return [content["title"], len(body), body[-24:], hashlib.sha256(body.encode()).hexdigest()[:16]]


# PostgreSQL has a stored lease to wait for.
on_both_stores = pytest.mark.parametrize("old", [slow("postgres"), "sqlite"], indirect=True)


@on_both_stores
def test_released_documents_are_whole_in_an_export_and_in_an_instance_and_take_edits(old: ReleasedDocuments) -> None:
    old.start_service()
    stored = old.exported()
    assert {key: digest(content) for key, content in stored.items()} == DOCUMENTS

    # A torn update or snapshot must not count after an edit either.
    edited = {}
    for key in DOCUMENTS.keys() - HELD.keys():
        assert old.work("live", key, text="new").value == stored[key], key
        edited[key] = stored[key] | {"body": stored[key]["body"] + "new"}
    assert old.exported() == stored | edited


@pytest.mark.slow
@pytest.mark.parametrize("old", ["postgres"], indirect=True)
def test_the_query_of_the_released_manual_reads_released_documents(old: ReleasedDocuments) -> None:
    # The service brings the tables up to date.
    old.start_service()
    query = (RELEASE / "updates.sql").read_text().replace("'leasehold'", f"'{old.name}'").replace("'note'", "'room'")
    for key, expected in DOCUMENTS.items():
        rows = old.sql(query.replace("'plan'", f"$key${key}$key$")).split()
        assert digest(old.content(bytes.fromhex(it.removeprefix("\\x")) for it in rows)) == expected, key


@on_both_stores
def test_released_holds_refuse_only_their_work_and_only_until_a_retry(old: ReleasedDocuments) -> None:
    old.start_service()
    wait_for("`status` to name the held keys", lambda: old.shown_holds() == HELD.keys(), POLL_S)

    for key, held in HELD.items():
        assert old.work(held, key).error == (429, "OVERLOADED"), key
        other = "open" if held == "method" else "method"
        assert old.runs(other, key), key

        old.retry(held, key)
        wait_for(f"the work of {key} to run", lambda: old.runs(held, key), POLL_S)  # noqa: B023
    assert old.runs("method", "struck once")


@pytest.mark.slow
@pytest.mark.parametrize("old", ["postgres", "sqlite"], indirect=True)
def test_a_released_strike_and_a_new_one_make_a_hold(old: ReleasedDocuments) -> None:
    def is_held() -> bool:
        return any(it["key"] == "struck once" and it["hold"] for it in old.strikes())

    old.start_service(STALL_TIMEOUT_S)
    assert not is_held()

    (old.folder / "stalls").touch()
    with contextlib.closing(calls.send(old.public, "POST /method?key=struck+once")):
        wait_for("the hold", is_held, POLL_S)
    (old.folder / "stalls").unlink()
