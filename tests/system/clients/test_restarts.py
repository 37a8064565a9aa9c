"""Restarts in place, duplicate starts, and the supervisors pm2 and gunicorn."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from system.clients.world import HERE, PORTABLE, SUCCESSOR_LEASE, World
from testbed.calls import QUICK, call, connect
from testbed.clusters.local import T
from testbed.paths import NODE, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.scripted import App
from testbed.waiting import wait_for

SERVICE = {"python": [sys.executable, "-B", HERE / "supervised.py"], "node": [NODE, HERE / "supervised.mjs"]}
WAITING = "waiting for an earlier process to leave"
# Longer than a process waits for one that is not leaving, in seconds.
SLOW_FLUSH = 8

only_python = pytest.mark.parametrize("world", ["python"], indirect=True)
only_node = pytest.mark.parametrize("world", ["node"], indirect=True)
needs_proc = pytest.mark.skipif(PORTABLE, reason="the portable fallbacks know neither the boot nor who has a port")


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


def plan(world: World, ports: list[int], **changes: str) -> dict[str, str]:
    return {"PLAN": json.dumps({"managers": world.manager_grpc, "host": "127.0.0.1", "ports": ports} | changes)}


def held(world: World, pid: int) -> set[tuple[int, int]]:
    loaded, ended = world.journal.all("loaded", pid=pid), world.journal.all("revoked", "lost", pid=pid)
    return {(it.shard, it.epoch) for it in loaded} - {(it.shard, it.epoch) for it in ended}


def serving(world: World, ports: list[int], gone: list[int] | None = None) -> list[int]:
    """Waits until the processes on these ports have equal shares, and none is of `gone`. Returns their ids."""

    def look() -> list[int]:
        # Node.js's cluster never answers a connection that it has handed to a worker which PM2 then kills.
        with contextlib.suppress(ConnectionError, TimeoutError):
            pids = [int(call(connect(f"127.0.0.1:{port}", timeout=QUICK), "GET /").text) for port in ports]
            if all(pid not in (gone or []) and len(held(world, pid)) == world.shards // len(ports) for pid in pids):
                return pids
        return []

    return wait_for("every shard to be served", look, 0.1)


def assert_flushed(world: World, pids: list[int]) -> None:
    for pid in pids:
        assert len(world.journal.all("flushed", pid=pid)) == len(world.journal.all("loaded", pid=pid))


def says_that_it_waits(child: Child, count: int = 1) -> None:
    wait_for("the successor to wait", lambda: child.has_ended() or child.log.read_text().count(WAITING) >= count)
    assert not child.has_ended()


def kill_with_holder(app: App) -> None:
    holder = app.holder()
    holder.freeze()
    app.kill()
    holder.kill()


def identity_folders(world: World) -> list[Path]:
    return [it.parent for it in world.folder.glob("leasehold-*/identity")]


def test_a_restart_after_both_were_killed_does_not_wait_for_the_lease_and_leaves_no_folder(world: World) -> None:
    world.cluster(2, lease=SUCCESSOR_LEASE)
    first = world.start("h1")
    first.holds(2)
    kill_with_holder(first)
    second = world.start("h1")
    second.holds(2)
    holder = second.holder()
    second.signal(signal.SIGTERM)
    wait_for("both to end", lambda: second.has_ended() and holder.has_ended())
    assert PORTABLE or not list(world.folder.glob("leasehold-*/"))


@pytest.mark.slow
@only_python
def test_a_holder_that_has_left_has_no_file_for_a_kill_to_leave_behind(world: World) -> None:
    world.cluster(1)
    app = world.start("h1", stall_timeout=T)
    holder = app.holder()
    app.freeze()
    holder.signal(signal.SIGTERM)
    wait_for("its files to go", lambda: not list(world.folder.glob("leasehold-*")))
    time.sleep(1)
    assert not holder.has_ended()


@pytest.mark.slow
@needs_proc
@only_python
@pytest.mark.parametrize("removed", [None, "identity.application"])
def test_a_restart_frees_nothing_while_the_last_application_may_still_serve(world: World, removed: str | None) -> None:
    world.cluster(1)
    first = world.start("h1")
    first.holds(1)
    holder = first.holder()
    first.freeze()
    holder.kill()
    if removed:
        (identity_folders(world)[0] / removed).unlink()
    world.start("h1", join_timeout=2 * T)
    assert sorted(it["superseded"] for it in world.get("/v1/status")["executors"]) == [False, True]


@needs_proc
@only_python
def test_an_identity_folder_that_others_can_write_is_not_used(world: World) -> None:
    world.cluster(1)
    kill_with_holder(world.start("h1"))
    [folder] = identity_folders(world)
    folder.chmod(0o777)
    before = (folder / "identity").read_bytes()
    world.start("h1")
    assert (folder / "identity").read_bytes() == before
    assert [it.stat().st_mode & 0o777 for it in identity_folders(world) if it != folder] == [0o700]


@pytest.mark.slow
@needs_proc
@only_python
def test_a_start_removes_only_the_old_files_of_processes_that_never_came_back(world: World) -> None:
    def files() -> set[Path]:
        return set(world.folder.glob("leasehold-*"))

    world.cluster(1)
    kill_with_holder(world.start("gone"))
    stale = files()
    running = world.start("running")
    assert stale < files()
    (world.folder / f"leasehold-{os.geteuid()}-notes").mkdir(0o700)
    kept = files() - stale
    for path in files():
        os.utime(path, (0, 0))
    world.start("new")
    assert not stale & files() and kept < files() and running.ask("state")["ready"]


@pytest.mark.slow
@needs_proc
def test_a_duplicate_that_could_not_bind_is_refused_however_it_is_spelt(world: World) -> None:
    world.cluster(2)
    ports, command = free_ports(1), SERVICE[world.language]
    first = Child(world, "first", command, plan(world, ports, name="a"))
    serving(world, ports)
    (other := world.folder / "t").mkdir()
    ways = {
        "same": plan(world, ports, name="a"),
        "name": plan(world, ports, name="b"),
        "spelling": plan(world, ports, name="a", managers=world.manager_grpc.replace("127.0.0.1", "localhost")),
        "host": plan(world, ports, name="a", host="localhost"),
        "tmpdir": plan(world, ports, name="a") | {"TMPDIR": str(other)},
    }
    duplicates = [Child(world, way, command, env) for way, env in ways.items()]
    assert all(it.exit_code() != 0 for it in duplicates)
    assert [it.name for it in duplicates if "another process on this machine" not in it.log.read_text()] == []
    assert serving(world, ports) == [first.pid] and not world.journal.all("revoked", "lost")


@pytest.mark.slow
@needs_proc
def test_a_successor_waits_for_a_slow_flush_and_for_the_port(world: World) -> None:
    world.cluster(2)
    ports = free_ports(1)
    first = Child(world, "first", SERVICE[world.language], plan(world, ports))
    serving(world, ports)
    (block := world.folder / "block-flushes").touch()
    first.signal(signal.SIGTERM)
    second = Child(world, "second", SERVICE[world.language], plan(world, ports))
    says_that_it_waits(second)
    time.sleep(SLOW_FLUSH)
    block.unlink()
    assert serving(world, ports) == [second.pid]
    assert_flushed(world, [first.pid])


@pytest.mark.slow
@only_python
def test_a_successor_waits_for_the_identity_file_of_a_predecessor_that_is_leaving(world: World) -> None:
    world.cluster(1)
    path = str(world.folder / "h1.identity")
    first = world.start("h1", {"flush": 1.5 * SLOW_FLUSH}, identity_file=path)
    first.holds(1)
    first.signal(signal.SIGTERM)
    world.start("h1", identity_file=path).holds(1)
    assert_flushed(world, [first.pid])


@pytest.mark.slow
@only_python
@pytest.mark.parametrize("reloads", [1, 2])
def test_gunicorn_survives_reloads_during_a_slow_flush(world: World, reloads: int) -> None:
    world.cluster(2)
    ports = free_ports(1)
    command = [sys.executable, "-B", "-m", "gunicorn", "supervised:app", f"--pythonpath={HERE}", "--no-control-socket"]
    # The master takes the next signal only after its graceful timeout.
    options = ["--worker-class=uvicorn_worker.UvicornWorker", "--timeout=600", "--graceful-timeout=1"]
    master = Child(world, "gunicorn", [*command, *options, f"--bind=127.0.0.1:{ports[0]}"], plan(world, ports))
    old = serving(world, ports)
    world.adopt(*old)
    (block := world.folder / "block-flushes").touch()
    for count in range(1, reloads + 1):
        master.signal(signal.SIGHUP)
        says_that_it_waits(master, count)
    time.sleep(SLOW_FLUSH)
    assert not master.has_ended() and "startup failed" not in master.log.read_text()
    block.unlink()
    serving(world, ports, gone=old)
    assert_flushed(world, old)


@pytest.fixture(scope="session")
def pm2_program() -> Path:
    folder = shutil.copytree(HERE / "pm2", ROOT / "target/pm2", dirs_exist_ok=True)
    subprocess.run([ROOT / "scripts/node-env.sh", "npm", "ci", "--prefer-offline"], cwd=folder, check=True, timeout=600)
    return folder / "node_modules/pm2/bin/pm2"


def start_pm2(world: World, program: Path, ports: list[int], *options: Any) -> Callable[..., Child]:
    """Starts a worker for each port under a daemon of its own, and returns a function that starts a command there."""
    offline = dict.fromkeys(["PM2_DISCRETE_MODE", "PM2_DISABLE_VERSION_CHECK", "PM2_NO_INTERACTION"], "true")
    env = plan(world, ports) | offline | {"PM2_HOME": str(world.folder / "pm2")}

    def pm2(*words: Any) -> Child:
        return Child(world, "pm2", [NODE, program, *words], env)

    assert pm2("ping").exit_code() == 0
    world.adopt(int((world.folder / "pm2/pm2.pid").read_text()))
    start = pm2("start", HERE / "supervised.mjs", "-i", str(len(ports)), "--merge-logs", "--log=workers.log", *options)
    assert start.exit_code() == 0
    return pm2


@pytest.mark.slow
@only_node
@pytest.mark.parametrize("options", [[], ["--listen-timeout=12000"]], ids=["defaults", "late-stop"])
def test_pm2_reload_leaves_every_shard_served(world: World, pm2_program: Path, options: list[str]) -> None:
    world.cluster(8, lease=SUCCESSOR_LEASE)
    ports = free_ports(2)
    pm2 = start_pm2(world, pm2_program, ports, *options)
    old = serving(world, ports)
    pm2("reload", "all")
    serving(world, ports, gone=old)
    assert not options or WAITING in (world.folder / "workers.log").read_text()


@pytest.mark.slow
@only_node
def test_pm2_restart_flushes_every_shard_before_the_kill_timeout(world: World, pm2_program: Path) -> None:
    world.cluster(8)
    ports = free_ports(2)
    pm2 = start_pm2(world, pm2_program, ports, "--kill-timeout=8000")
    old = serving(world, ports)[:1]
    (block := world.folder / "block-loads").touch()
    assert pm2("restart", "0").exit_code() == 0
    assert_flushed(world, old)
    block.unlink()
    serving(world, ports, gone=old)


@pytest.mark.slow
@only_node
def test_pm2_reload_waits_for_a_slow_flush(world: World, pm2_program: Path) -> None:
    world.cluster(2)
    ports = free_ports(1)
    pm2 = start_pm2(world, pm2_program, ports, "--listen-timeout=1", "--kill-timeout=600000")
    old = serving(world, ports)
    (block := world.folder / "block-flushes").touch()
    pm2("reload", "all")
    wait_for("the successor to wait", lambda: WAITING in (world.folder / "workers.log").read_text())
    time.sleep(SLOW_FLUSH)
    block.unlink()
    serving(world, ports, gone=old)
    assert_flushed(world, old)
