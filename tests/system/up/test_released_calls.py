"""The entries, messages, timers, outcomes and secrets that a release stored open whole."""

import asyncio
import contextlib
import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import leasehold
import pytest

from system.up.released import COMPAT, ReleasedCalls, exactly
from testbed.calls import call
from testbed.checks import Failed
from testbed.clusters.units import PARTS, LocalUnits
from testbed.marks import slow
from testbed.paths import BIN, PYTHON
from testbed.ports import free_port
from testbed.stores.partitions import CITUS, distribute, kill_conversion, server_for_partitions
from testbed.stores.postgres import postgres_url
from testbed.waiting import PATIENCE, wait_for

RELEASES = ("23515d3", "bca6801c")
# Each names a release, a store and one of its two clusters.
ON_POSTGRES = [f"{commit}-postgres-{number}" for commit in RELEASES for number in (0, 1)]
IN_PARTITIONS = [it.replace("postgres", "partitions") for it in ON_POSTGRES]
WITH_DEV_FOLDER = [f"{commit}-sqlite-0" for commit in RELEASES]
# These have no stored lease to wait for.
WITHOUT_MANAGER = [f"{commit}-sqlite-1" for commit in RELEASES]
ALL = [*map(slow, [*ON_POSTGRES, *IN_PARTITIONS, *WITH_DEV_FOLDER]), *WITHOUT_MANAGER]


@pytest.fixture
def old(request: pytest.FixtureRequest, folder: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ReleasedCalls]:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    commit, store, number = request.param.split("-")
    server = request.getfixturevalue("server") if store == "postgres" else None
    with contextlib.ExitStack() as stack:
        if store == "partitions":
            server = stack.enter_context(server_for_partitions("fsync=off"))
        url = server and postgres_url(server.port, server.create_database())
        old = stack.enter_context(ReleasedCalls(commit, folder, url, int(number)))
        old.restore()
        if store == "partitions":
            kill_conversion(old, url, "WHERE name = 'stored_entries'")
            distribute(url)
        yield old
        old.print_logs(25)


def timers(report: Any) -> list[str]:
    items = report["timers"]["items"]
    return sorted(exactly([it["method"], it["key"], *it["value"], it["due_ms"], it["name"]]) for it in items)


def check_commands_read_the_store(old: ReleasedCalls) -> None:
    rooms = {it["key"]: it["version"] for it in old.stored["objects"] if it["kind"] == "room" and it["version"]}
    assert {it["key"]: it["version"] for it in old.report("objects", "list", "room")["objects"]} == rooms
    for stored in old.stored["objects"]:
        if stored["timers"] or stored["messages"] or stored["alarm"]:
            report = old.shown(stored["key"], stored["kind"])
            assert timers(report) == sorted(map(exactly, stored["timers"]))
            assert (report["alarm"] or {}).get("at_ms") == stored["alarm"]
            messages = ([it["method"], it["key"], *it["value"]] for it in report["messages"]["items"])
            assert sorted(map(exactly, messages)) == sorted(map(exactly, stored["messages"]))


async def check_entries(old: ReleasedCalls) -> None:
    rows = []
    for stored in old.stored["objects"]:
        kind, key, last = stored["kind"], stored["key"], {"chat": 0, "old": 0} | stored["last"]
        remote = old.kinds[kind].at(key)
        assert await remote.read() == stored["state"]
        assert await old.edit(key, ["look", list(last), []], kind=kind) == ["return", [last, {}]]
        for of, named in ((remote.log, {"old": []} | stored["logs"]), (remote.map, {"members": []} | stored["maps"])):
            for name, entries in named.items():
                assert exactly(await of(name).page(limit=1000)) == exactly(entries), (key, name)
                rows += [exactly([kind, key, name, *it]) for it in entries]
    columns = "kind, key, name, number, entry_key, CAST(value AS text)"
    view = old.rows(f"SELECT {columns} FROM entries WHERE namespace = '{old.name}' AND kind <> 'inbox'")
    assert sorted(exactly([*of, number or key, json.loads(value)]) for *of, number, key, value in view) == sorted(rows)


async def check_outcomes(old: ReleasedCalls) -> None:
    for stored in old.stored["outcomes"]:
        options = {name: stored[name] for name in ("kind", "method", "once") if name in stored}
        other_steps = [["state", {"ran": 2}]]
        # The outcomes of 23515d3 have no fingerprint, and so match any arguments.
        if "steps" in stored:
            with pytest.raises(leasehold.NotRun, match="other arguments"):
                await old.edit(stored["key"], *other_steps, **options)
        repeated = await old.edit(stored["key"], *stored.get("steps", other_steps), **options)
        assert exactly(repeated) == exactly(stored["outcome"])
    # Only the stores of 23515d3 have such a call.
    if old.release.name == "23515d3":
        assert "first" in old.repeat_posted_call()


async def check_cursors(old: ReleasedCalls) -> None:
    rooms = {it["key"]: it for it in old.stored["objects"] if it["kind"] == "room"}
    for key, log in {(key, log) for key, log, _, loss in old.stored["cursors"] if not loss}:
        await old.edit(key, ["append", log, "new"])
    for (key, log, number, loss), cursor in zip(old.stored["cursors"], old.given["cursors"], strict=True):
        follower = aiter(old.kinds["room"].at(key).log(log).follow(after=cursor))
        if loss:
            with pytest.raises(leasehold.CursorLost) as lost:
                await anext(follower)
            assert lost.value.code == loss
        else:
            entries = [*rooms[key]["logs"][log], [rooms[key]["last"][log] + 1, "new"]]
            found, value = await anext(follower)
            assert [found.number, value] == next(it for it in entries if it[0] > number)


async def check_inboxes(old: ReleasedCalls, expected: dict[str, list[object]]) -> None:
    for key, values in expected.items():
        while len(got := await old.kinds["inbox"].at(key).log("got").page()) < len(values):
            await asyncio.sleep(0.1)
        assert exactly([value for _, value in got]) == exactly(values), key


async def check_messages(old: ReleasedCalls) -> None:
    failing = ("sender", "no row", "gone", "clock")
    named = (*failing, "dropper", "poisoned")
    wait_for("the problems", lambda: (said := str(old.report("status")["problems"])) and all(it in said for it in named), 0.2)
    [dropped] = [it["id"] for it in old.shown("dropper")["messages"]["items"] if it["method"] == "picky"]
    old.admin("objects", "drop", "room", "dropper", "--message", dropped)
    await old.edit("sender", ["send", "take", "queue", "new"])
    expected = old.stored["delivered"] | {"never": [], "alarms": ["poisoned"]}
    for stored in old.stored["objects"]:
        due = [(to, [value, at]) for _, to, value, at, _ in stored["timers"] if at < time.time() * 1000]
        for to, value in [*(it[1:] for it in stored["messages"]), *due]:
            expected.setdefault(to, []).append(value)
    expected["queue"].append("new")
    expected["dropped"].remove("to be dropped")
    (old.folder / "broken").unlink()
    for key in failing:
        # This shortens a pause. It is refused if that has just ended by itself.
        old.run("objects", "retry", "room", key)
    await check_inboxes(old, expected | {"stopped": [], "alarms": []})
    old.admin("objects", "retry", "room", "poisoned")
    await check_inboxes(old, expected)


async def check_names_and_deletions(old: ReleasedCalls) -> None:
    moved = ["take", "never", "again", 7258118400999, "moved"]
    await old.edit("clock", ["cancel", "far"], ["timer", *moved])
    [stored] = [it["timers"] for it in old.stored["objects"] if it["key"] == "clock"]
    kept = [it for it in stored if it[-1] not in ("far", "moved", "failing")]
    assert timers(old.shown("clock")) == sorted(map(exactly, [*kept, moved]))
    lobby = f"namespace = '{old.name}' AND key = 'Lobby'"
    if old.is_up and old.sql("SELECT to_regnamespace('leasehold_partitions')"):
        # Plain PostgreSQL makes up the name of each partition's constraint.
        name = "use_shard_manager_objects_delete" if CITUS else ""
        with pytest.raises(Failed, match=f'violates foreign key constraint "{name}.*" on table "lives'):
            old.sql(f"DELETE FROM leasehold_partitions.objects WHERE {lobby}")
        old.admin("objects", "delete", "room", "Lobby")
    else:
        assert old.rows(f"DELETE FROM objects WHERE {lobby} RETURNING 1") == [[1]]
    assert old.rows(f"SELECT name FROM entries WHERE {lobby}") == []


@pytest.mark.parametrize("old", ALL, indirect=True)
def test_released_entries_outcomes_cursors_messages_and_timers_hold(old: ReleasedCalls) -> None:
    async def check() -> None:
        async with old.worker():
            for step in (check_outcomes, check_entries, check_cursors, check_messages, check_names_and_deletions):
                await asyncio.wait_for(step(old), 2 * PATIENCE)

    check_commands_read_the_store(old)
    (old.folder / "broken").touch()
    old.start()
    assert call(old.public, "GET /rooms/lobby").text == "lobby"
    asyncio.run(check())


@pytest.mark.slow
@pytest.mark.parametrize("old", ["23515d3-postgres-1", "23515d3-sqlite-1"], indirect=True)
def test_j7_a_task_runs_on_a_released_store_and_replaces_the_released_timer_of_its_name(old: ReleasedCalls) -> None:
    async def check() -> None:
        async with old.worker():
            assert await old.edit("clock", ["send", "take", "of a task", 7], method="edit_later") == ["return", None]
            await asyncio.wait_for(check_inboxes(old, {"of a task": [7]}), PATIENCE)

    def names() -> set[str]:
        return {it["name"] for it in old.shown("clock")["timers"]["items"]} & {"far", "moved"}

    assert names() == {"far", "moved"}
    old.start(Path(__file__).resolve().with_name("released_with_task.py"))
    asyncio.run(check())
    wait_for("the task to end", lambda: old.shown("clock")["tasks"]["count"] == 0, 0.2)
    assert names() == {"moved"}


@pytest.mark.slow
@pytest.mark.parametrize("old", ON_POSTGRES, indirect=True)
def test_a_released_cluster_keeps_its_tokens_and_refuses_another_service(old: ReleasedCalls) -> None:
    assert old.tokens() == {"secret": old.given["up"]} | {it: old.token(it) for it in ("join", "admin", "caller")}
    other = ("chat",) if old.cluster["service"] else ("", "cart")
    assert "another service" in old.up("other", "--", PYTHON, old.service, *other).refusal(78)


@pytest.mark.slow
@pytest.mark.parametrize("commit", RELEASES)
def test_a_released_secret_file_is_written_back(units: LocalUnits, commit: str) -> None:
    units.name, port = "listed", free_port(len(PARTS))
    shutil.copy(COMPAT / commit / "listed.secret", units.folder)
    units.up("a", LEASEHOLD_PEERS="127.0.0.1", LEASEHOLD_CLUSTER_PORT=port, LEASEHOLD_STATE_DIR=units.folder).await_ready()
    assert units.tokens()["secret"] == json.loads((COMPAT / commit / "calls.json").read_text())["listed"]
