"""The objects that a release stored open whole. Its files are in tests/compat."""

import asyncio
import contextlib
import gzip
import json
import runpy
import subprocess
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import leasehold
import pytest

from system.objects.cluster import Cluster, now_ms
from testbed.clusters.local import LONG
from testbed.marks import slow
from testbed.paths import BIN, ROOT
from testbed.stores.partitions import distribute, kill_conversion, server_for_partitions
from testbed.stores.postgres import PROGRAMS
from testbed.waiting import PATIENCE, POLL

pytestmark = pytest.mark.only("python")

COMPAT = ROOT / "tests/compat"
RELEASES = ("ef044e5", "bca6801c")
KINDS = runpy.run_path(str(COMPAT / "ef044e5/kinds.py"))
UNIX_EPOCH = datetime.fromtimestamp(0, UTC)

Expected = dict[str, Any]
Kinds = dict[str, leasehold.Objects[Any]]


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest) -> Path:
    return COMPAT / request.param


@pytest.fixture(params=[0, 1])
def stored(request: pytest.FixtureRequest, release: Path) -> Expected:
    """What one of the release's two namespaces must hold."""
    return answers(release)["namespaces"][request.param]


@pytest.fixture
def restored(fresh: Cluster, release: Path, store: str, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return restore(fresh, release, store, monkeypatch)


def answers(release: Path) -> Expected:
    return json.loads((release / "objects.json").read_text())


def restore(fresh: Cluster, release: Path, store: str, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    # Results last for a day, so they are made as young as they were.
    age_ms = now_ms() - answers(release)["began_ms"]
    if store == "postgres":
        dump = gzip.decompress((release / "postgres-objects.sql.gz").read_bytes())
        psql = [PROGRAMS / "psql", "--set=ON_ERROR_STOP=1", "--quiet", fresh.store]
        subprocess.run(psql, input=dump, check=True, timeout=PATIENCE)
        fresh.sql(f"UPDATE results SET expires_at = expires_at + {age_ms} * interval '1 ms'")
    else:
        unpack = ["tar", "--overwrite", "-xf", release / "sqlite-objects.tar.xz", "-C", fresh.folder]
        subprocess.run(unpack, check=True, timeout=PATIENCE)
        fresh.sql(f"UPDATE results SET expires_at = expires_at + {age_ms}")
    return fresh


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(PATIENCE):
        while not holds():
            await asyncio.sleep(10 * POLL)


@contextlib.asynccontextmanager
async def serving(cluster: Cluster, stored: Expected, on_alarm: Any = None) -> AsyncIterator[Kinds]:
    """Joins a manager that has no data, and waits until each epoch is above the stored one."""
    options = {"cluster": stored["cluster"], "namespace": stored["namespace"], "stall_timeout": LONG}
    shards = leasehold.join(cluster.manager_grpc, name="reader", store=cluster.store, store_timeout=PATIENCE, **options)
    kinds = {
        kind: shards.objects(kind, initial=initial, on_alarm=on_alarm and partial(on_alarm, kind))
        for kind, initial in KINDS["INITIAL"].items()
    }
    async with shards:
        epochs = stored["epochs"]
        await until(lambda: sum(lease.epoch > epochs[lease.shard] for lease in shards.held()) == len(epochs))
        yield kinds


def rows(cluster: Cluster, stored: Expected) -> dict[tuple[str, str], Expected]:
    """The rows of a namespace, in the form of objects.json."""
    columns = f"kind, key, shard, version, {cluster.database.as_ms('alarm_at')}, state, bytes"
    found = cluster.sql(f"SELECT {columns} FROM objects WHERE namespace = $1", stored["namespace"] or stored["cluster"])
    return {
        (kind, key): {"kind": kind, "key": key, "shard": shard, "version": version, "alarm": alarm}
        | ({"state": json.loads(state)} if data is None else {"hex": data.hex()})
        for kind, key, shard, version, alarm, state, data in found
    }


async def check_turns_see_what_was_stored(kinds: Kinds, stored: Expected) -> None:
    for row in stored["objects"]:
        state = bytes.fromhex(row["hex"]) if "hex" in row else KINDS["ORDER"] if row["kind"] == "order" else row["state"]
        alarm = None if row["alarm"] is None else UNIX_EPOCH + timedelta(milliseconds=row["alarm"])
        async with kinds[row["kind"]].open(row["key"]) as turn:
            assert (type(turn.state), turn.state, turn.alarm) == (type(state), state, alarm), row
    for kind, key in stored["absent"]:
        assert await kinds[kind].read(key) == KINDS["INITIAL"][kind]()
    for result in stored["results"]:
        async with kinds[result["kind"]].open(result["key"], idempotency_key=result["idempotency_key"]) as turn:
            assert (turn.repeated, turn.result) == (True, result["result"])


def test_released_objects_keep_their_states_alarms_results_and_versions(restored: Cluster, stored: Expected) -> None:
    check_opens_whole(restored, stored)


@pytest.mark.parametrize("release", ["ef044e5", slow("bca6801c")], indirect=True)
def test_d5_released_objects_open_whole_in_partitions_after_a_killed_conversion(
    release, stored, tmp_path_factory, monkeypatch
):
    with server_for_partitions("fsync=off") as server, Cluster(tmp_path_factory.mktemp("w"), "python", server) as cluster:
        restore(cluster, release, "postgres", monkeypatch)
        kill_conversion(cluster, cluster.store)
        distribute(cluster.store)
        check_opens_whole(cluster, stored)


def check_opens_whole(restored: Cluster, stored: Expected) -> None:
    restored.cluster(stored["shard_count"], f"cluster.name={stored['cluster']}")
    expected = {(row["kind"], row["key"]): row for row in stored["objects"]}
    overdue = sorted(name for name, row in expected.items() if row["alarm"] is not None and row["alarm"] < now_ms())
    absent, rung = [(kind, key) for kind, key in stored["absent"]], []

    async def read() -> None:
        async with serving(restored, stored) as kinds:
            await check_turns_see_what_was_stored(kinds, stored)

    async def ring(kind: str, key: str) -> None:
        rung.append((kind, key))

    async def change() -> None:
        async with serving(restored, stored, ring) as kinds:
            await until(lambda: len(rung) >= len(overdue))
            for kind, key in [*expected, *absent]:
                if (kind, key) not in overdue:
                    async with kinds[kind].open(key) as turn:
                        turn.alarm = datetime(2300, 1, 1, tzinfo=UTC)

    asyncio.run(read())
    assert rows(restored, stored) == expected
    asyncio.run(change())
    assert sorted(rung) == overdue
    after = rows(restored, stored)
    assert {after[name]["alarm"] for name in overdue} == {None}
    assert {after[name]["version"] for name in absent} == {1}
    for name, row in expected.items():
        assert after[name] | {"alarm": row["alarm"]} == row | {"version": row["version"] + 1}


def test_a_released_namespace_refuses_another_shard_count(restored: Cluster, release: Path) -> None:
    [stored, _] = answers(release)["namespaces"]
    restored.cluster(stored["shard_count"] + 1)
    app = restored.app(namespace=stored["cluster"])
    assert app.exit_code() == 1
    assert f"shard_count of {stored['shard_count']}" in app.log.read_text()
