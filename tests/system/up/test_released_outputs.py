"""The outputs of tasks, the details of failures and the values of refusals that a release stored open whole.

outputs.json has the events of each output in three parts: `stored`, what a new service adds `by_itself`, and what follows
a retry or a cancel (`mended`).
"""

import asyncio
import contextlib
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

# Each release, and the one whose service it ran.
RELEASES = {"65584b7": "65584b7", "6d4bd46": "6d4bd46", "bca6801c": "6d4bd46"}
# It recorded neither the definition of an output nor the value of a refusal.
WITHOUT_DEFINITIONS = "65584b7"
PAUSE_MS = 1_800_000

Event = list[Any]


class ReleasedOutputs(Released):
    kind_names = ("room",)

    def __init__(self, commit: str, folder: str, postgres: str | None, backend: str) -> None:
        self.release = COMPAT / commit
        self.service = COMPAT / RELEASES[commit] / "rooms.py"
        stored = json.loads((self.release / "outputs.json").read_text())
        self.outputs = stored["outputs"]
        self.failures = stored["failures"]
        self.refusals = stored.get("refusals", {})
        self.given = stored["given"][backend]
        self.backend = backend

        super().__init__(folder, postgres, stored["cluster"])

    def restore(self) -> None:
        """The outputs are made as young as they were. The pauses after failures outlast the test."""
        age_ms = int(time.time() * 1000) - self.given["copied_ms"]
        self.unpack(f"{self.backend}-outputs", age_ms, "outcomes")

        for status_id, text in self.rows("SELECT id, CAST(outcome AS text) FROM outcomes WHERE id LIKE 'output:%'"):
            until = json.loads(text)["until"]
            if until and status_id != f"output:{self.given['ids']['expired']}":
                later = text.replace(str(until), str(until + age_ms)).replace("'", "''")
                self.rows(f"UPDATE outcomes SET outcome = '{later}' WHERE id = '{status_id}' RETURNING 1")

        pause = f"interval '{age_ms + PAUSE_MS} ms'" if self.is_up else age_ms + PAUSE_MS
        self.rows(f"UPDATE messages SET retry_at = retry_at + {pause} WHERE task IS NULL RETURNING 1")
        self.rows(f"UPDATE objects SET alarm_retry_at = alarm_retry_at + {pause} RETURNING 1")
        # The expiry of an alarm's evidence ties it to that pause.
        self.rows(f"UPDATE results SET expires_at = expires_at + {pause} RETURNING 1")

    async def read(self, title: str, count: int, task: str | None = None, **options: str) -> list[Event]:
        """The first events of an output, as outputs.json has them. `task` names another definition than its own."""
        output = self.outputs[title]
        reader = await self.program["TASKS"][task or output["task"]].output(output["key"], **options)
        async with contextlib.aclosing(reader), asyncio.timeout(2 * PATIENCE):
            return [plain(await anext(reader), self.given["ids"][title]) for _ in range(count)]


@pytest.fixture(params=["postgres", "partitions", "sqlite"])
def old(
    request: pytest.FixtureRequest, commit: str, folder: str, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ReleasedOutputs]:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    server = None if request.param == "sqlite" else request.getfixturevalue("server")
    postgres = server and postgres_url(server.port, server.create_database())
    with ReleasedOutputs(commit, folder, postgres, request.param) as old:
        old.restore()
        yield old
        old.print_logs(25)


def plain_value(value: Any) -> Any:
    return {"File": vars(value)} if type(value).__name__ == "File" else value


def plain(event: Any, task_id: str) -> Event:
    if event.type == "item":
        return ["item", plain_value(event.value)]
    if event.type == "restart":
        return ["restart", event.attempt]
    if event.failure is None:
        return ["end", event.status, None]
    assert event.failure.id == task_id
    return ["end", event.status, [event.failure.name, event.failure.error, event.failure.message, event.failure.code]]


def last_attempt(events: list[Event]) -> list[Event]:
    restarts = [at for at, event in enumerate(events) if event[0] == "restart"]
    return events[restarts[-1] + 1 :] if restarts else events


def ways_to_name(old: ReleasedOutputs, title: str) -> list[dict[str, str]]:
    by_id = {"id": old.given["ids"][title]}
    name = old.outputs[title]["name"]
    return [by_id, {"name": name}] if name else [by_id]


async def check_output(old: ReleasedOutputs, title: str, events: list[Event]) -> None:
    """The cursors come first, because a reader with a cursor waits for the attempt that a new service begins."""
    for way in ways_to_name(old, title):
        for at, cursor in old.given["cursors"][title].items():
            # The cursor of an end leads to that end again.
            rest = events[int(at) + 1 :] or events[-1:]
            assert exactly(await old.read(title, len(rest), after=cursor, **way)) == exactly(rest), (title, at)

        latest = last_attempt(events)
        assert exactly(await old.read(title, len(latest), **way)) == exactly(latest), title


async def check_mended(old: ReleasedOutputs, title: str) -> None:
    """A reader that had the last stored event gets what a retry or a cancel has added."""
    mended = old.outputs[title]["mended"]
    cursors = list(old.given["cursors"][title].values())
    after = {"after": cursors[-1]} if cursors else {}
    for way in ways_to_name(old, title):
        assert await old.read(title, len(mended), **way, **after) == mended, title


async def check_gone(old: ReleasedOutputs, title: str) -> None:
    for way in ways_to_name(old, title):
        with pytest.raises(leasehold.NotFound):
            await old.read(title, 1, **way)
        with pytest.raises(leasehold.CursorLost) as lost:
            await old.read(title, 1, after=old.given["cursors"][title]["0"], **way)
        assert lost.value.code == old.outputs[title]["gone"]


async def check_another_definition(old: ReleasedOutputs) -> None:
    task_id = old.given["ids"]["retried"]
    if old.release.name == WITHOUT_DEFINITIONS:
        by_another = await old.read("retried", 2, task="single", id=task_id)
        assert by_another == last_attempt(old.outputs["retried"]["stored"])
        return

    for after in ({}, {"after": old.given["cursors"]["retried"]["0"]}):
        with pytest.raises(leasehold.NotFound):
            await old.read("retried", 1, task="single", id=task_id, **after)


async def check_refusals(old: ReleasedOutputs) -> None:
    """The method refuses only while the service is broken, so a second run would return."""
    for key, (sent, value) in old.refusals.items():
        refuse = old.program["REFUSE"]["typed" if key == "typed" else "plain"]
        with pytest.raises(leasehold.Rejected) as refused:
            await refuse.call(key, with_bytes(sent), idempotency_key="once", timeout=PATIENCE)
        assert (refused.value.code, refused.value.message) == ("SOLD_OUT", "kein Tee ☕")
        assert exactly(plain_value(refused.value.data)) == exactly(value), key


def check_evidence(old: ReleasedOutputs) -> None:
    # Without a service, each command waits for a manager in vain.
    with ThreadPoolExecutor(len(old.failures)) as commands:
        reports = list(commands.map(old.shown, old.failures))

    for (key, failure), report in zip(old.failures.items(), reports, strict=True):
        shown = report[failure["in"]]
        evidence = (shown if failure["in"] == "alarm" else shown["items"][0])["evidence"]
        assert {name: evidence[name] for name in failure["evidence"]} == failure["evidence"], key


def shows_problems(old: ReleasedOutputs) -> bool:
    shown = {(it["what"], it["object"]["key"]) for it in old.report("status")["problems"] if it.get("object")}
    return shown == {(it["problem"], key) for key, it in old.failures.items()}


async def mend(old: ReleasedOutputs) -> None:
    (old.folder / "broken").unlink()
    for key in old.failures.keys() - {"timed out"}:
        old.admin("objects", "retry", "room", key)
    old.admin("objects", "drop", "room", "timed out", "--task", "late")
    assert await old.edit("waiting", ["cancel", "job"]) == ["return", None]

    waiting = "SELECT key FROM messages UNION SELECT key FROM objects WHERE alarm_at IS NOT NULL"
    wait_for("all work to end", lambda: not old.rows(waiting), 0.2)


async def check_notes(old: ReleasedOutputs) -> None:
    for key, failure in old.failures.items():
        receiver = old.kinds["room"].at("receiver" if key == "sender" else key)
        assert [value for _, value in await receiver.log("notes").page()] == failure["notes"], key


@pytest.mark.slow
@pytest.mark.parametrize("commit", RELEASES)
def test_released_outputs_cursors_and_evidence_hold(old: ReleasedOutputs) -> None:
    async def check() -> None:
        async with old.worker():
            for title, output in old.outputs.items():
                if output["gone"]:
                    await check_gone(old, title)
                else:
                    await check_output(old, title, output["stored"] + output["by_itself"])

            await check_another_definition(old)

            wait_for("the problems", lambda: shows_problems(old), 0.2)
            assert "no water" in old.run("status").stdout
            check_evidence(old)

            await mend(old)
            await check_notes(old)
            await check_refusals(old)
            for title, output in old.outputs.items():
                if output["mended"]:
                    await check_mended(old, title)

    check_evidence(old)
    (old.folder / "broken").touch()
    old.start()
    asyncio.run(check())
