"""The tasks, bytes, holds and partitions that a release stored open whole.

Each object logs what has run. tasks.json has that log in three parts: `stored`, what a new service adds `by_itself`, and
what follows the cancels and retries (`mended`).
"""

import asyncio
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import leasehold
import pytest

from system.up.released import COMPAT, Released, exactly, with_bytes
from testbed.paths import BIN
from testbed.stores.postgres import postgres_url
from testbed.waiting import PATIENCE, wait_for

RELEASES = ("6d41bc3", "bca6801c")
HOUR_MS = 3_600_000


class ReleasedTasks(Released):
    service, kind_names = COMPAT / "6d41bc3/rooms.py", ("room",)

    def __init__(self, commit: str, folder: str, postgres: str | None, backend: str) -> None:
        self.release = COMPAT / commit
        stored = json.loads((self.release / "tasks.json").read_text())
        self.objects = stored["objects"]
        self.in_partitions = stored["in_partitions"] if backend == "partitions" else {}
        self.given = stored["given"][backend]
        self.backend = backend

        super().__init__(folder, postgres, stored["cluster"])

    def restore(self) -> None:
        """The hold is made as young as it was, and its pause outlasts the test."""
        age_ms = int(time.time() * 1000) - self.given["copied_ms"]
        self.unpack(f"{self.backend}-tasks", age_ms, "outcomes")
        [[text]] = self.rows("SELECT state FROM breakers WHERE method = 'fatal'")
        breaker = json.loads(text)
        breaker["crashed_at"] += age_ms
        breaker["hold"]["since"] += age_ms
        breaker["hold"]["held"]["until"] += age_ms + HOUR_MS // 2
        self.rows(f"UPDATE breakers SET state = '{json.dumps(breaker)}' WHERE method = 'fatal' RETURNING 1")


@pytest.fixture(params=["postgres", "partitions", "sqlite"])
def old(
    request: pytest.FixtureRequest, commit: str, folder: str, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ReleasedTasks]:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    server = None if request.param == "sqlite" else request.getfixturevalue("server")
    postgres = server and postgres_url(server.port, server.create_database())
    with ReleasedTasks(commit, folder, postgres, request.param) as old:
        old.restore()
        yield old
        old.print_logs(25)


def check_tasks(report: Any, expected: list[dict[str, Any]]) -> None:
    for task, stored in zip(report["tasks"]["items"], expected, strict=True):
        plan, value = stored["value"]
        in_base64 = [plan, value | {"a": {"$leasehold:bytes": "AP8="}}]
        assert exactly({name: task[name] for name in stored}) == exactly(stored | {"value": in_base64})


def check_commands_read_the_store(old: ReleasedTasks) -> None:
    with_work = [key for key, it in old.objects.items() if it["tasks"] or it["timers"] or it["messages"]]
    keys = [*old.in_partitions, *with_work]
    # Each command waits for a manager in vain.
    with ThreadPoolExecutor(8) as commands:
        reports = list(commands.map(old.shown, keys))
    for key, report in zip(keys, reports, strict=True):
        stored = old.objects[key] | old.in_partitions.get(key, {})
        check_tasks(report, stored["tasks"])
        assert [it["method"] for it in report["timers"]["items"]] == stored["timers"], key
        assert [[it["method"], it["key"]] for it in report["messages"]["items"]] == [it[:2] for it in stored["messages"]]


async def check_notes(old: ReleasedTasks, *parts: str) -> None:
    for key, stored in old.objects.items():
        expected, deadline = [note for part in parts for note in stored[part]], time.monotonic() + 2 * PATIENCE
        while len(notes := await old.kinds["room"].at(key).log("notes").page()) < len(expected):
            assert time.monotonic() < deadline, (key, notes)
            await asyncio.sleep(0.1)
        assert exactly([value for _, value in notes]) == exactly(expected), key


async def check_bytes(old: ReleasedTasks) -> None:
    values = with_bytes(old.objects["bytes"]["stored"])
    steps = ["state", {"in": "☕"}], *(["append", it] for it in values), ["file"], ["return", values]
    with pytest.raises(leasehold.NotRun, match="other arguments"):
        await old.edit("bytes", ["return", "a second run"], once="early")
    repeated = await old.edit("bytes", *steps, once="early")
    assert exactly(repeated) == exactly(["return", old.objects["bytes"]["stored"]])
    file = old.program["FILE"]
    assert await old.kinds["room"].at("bytes").map("files", type(file)).page() == [(file.name, file)]


def shows_problems(old: ReleasedTasks) -> bool:
    shown = {(it["what"], (it.get("object") or {}).get("key")) for it in old.report("status")["problems"]}
    expected = {(it["problem"], key) for key, it in old.objects.items() if it["problem"]}
    return expected <= shown and "messages held" in dict(shown)


async def mend(old: ReleasedTasks) -> None:
    for key, step in {
        "to cancel": ["cancel", old.objects["to cancel"]["tasks"][0]["name"]],
        "to replace": ["start", "single", "end", "replaced", None, "job"],
        "to delete": ["delete"],
        "pending, to cancel": ["cancel", "job"],
    }.items():
        assert await old.edit(key, step) == ["return", None]
    old.admin("objects", "drop", "room", "failed, to drop", "--task", "single")
    old.admin("objects", "retry", "room", "--task", "single")
    old.admin("objects", "retry", "room", "--method", "fatal")
    (old.folder / "broken").unlink()
    for key in ("pending then", "pending failure", "sender"):
        # This shortens a pause. It is refused if that has just ended by itself.
        old.run("objects", "retry", "room", key)


@pytest.mark.slow
@pytest.mark.parametrize("commit", RELEASES)
def test_released_tasks_bytes_holds_and_inboxes_hold(old: ReleasedTasks) -> None:
    [delayed] = [key for key in old.objects if key.startswith("Grüße")]

    async def check() -> None:
        async with old.worker():
            wait_for("the problems", lambda: shows_problems(old), 0.2)
            await check_notes(old, "stored", "by_itself")
            await check_bytes(old)
            await mend(old)
            waiting = "SELECT key FROM messages WHERE life IS NULL OR life IN (SELECT life FROM lives)"
            wait_for("all due work to end", lambda: old.rows(waiting) == [[delayed]], 0.2)
            await check_notes(old, "stored", "by_itself", "mended")

    check_commands_read_the_store(old)
    (old.folder / "broken").touch()
    old.start()
    asyncio.run(check())
    check_tasks(old.shown(delayed), old.objects[delayed]["tasks"])
    keys = {it["key"] for it in old.report("objects", "list", "room")["objects"]}
    assert keys.isdisjoint(("deleted", "to delete"))
    migration = old.report("objects", "migrate", "room")
    assert (migration["unchanged"], migration["complete"]) == (len(keys), True)
