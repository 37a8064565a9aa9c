"""`make example`, by the addresses that it prints."""

import contextlib
import re
import signal
import sqlite3
import sys
from pathlib import Path

from testbed.calls import call
from testbed.commands import run
from testbed.paths import BIN, ROOT
from testbed.ports import free_port
from testbed.processes import Child, Group
from testbed.waiting import wait_for

SCRIPT = ROOT / "scripts/example.py"
BANNER = r"(?s)manager +gRPC (\S+),.*gateway .*?HTTP http://([\d.:]+).*Ctrl-C"


@contextlib.contextmanager
def example(folder, name):
    """Gives a function that visits Alice, and one that kills her owner."""

    def visit():
        answer = call(gateway, "GET /alice").value
        pids.add(answer["pid"])
        return answer

    def kill_the_owner():
        owner = re.search(r"executor-\d", run(BIN / "shard-manager", "explain", "alice", "--manager", manager))[0]
        run(BIN / "shard-manager", "dev", "kill", owner, "--manager", manager)

    pids = set()
    with Group(folder) as group:
        process = Child(group, name, [sys.executable, "-B", SCRIPT, BIN, folder], {"PORT": str(free_port())})
        try:
            found = wait_for("the banner", lambda: process.must_run() or re.search(BANNER, process.log.read_text()))
            manager, gateway = found.groups()
            yield visit, kill_the_owner
        finally:
            process.signal(signal.SIGINT)
            assert process.exit_code() == 0
        assert not any(Path(f"/proc/{pid}").exists() for pid in pids)


def test_u8_the_readmes_service_keeps_its_count_through_a_kill_and_a_new_manager(tmp_path):
    with example(tmp_path, "first") as (visit, kill_the_owner):
        first = visit()
        kill_the_owner()
        second = visit()
        assert (first["visits"], second["visits"]) == (1, 2) and first["pid"] != second["pid"]
    with example(tmp_path, "second") as (visit, _):
        assert visit()["visits"] == 3
    with contextlib.closing(sqlite3.connect(tmp_path / "objects.db")) as database:
        assert database.execute("SELECT name, count FROM visitors").fetchall() == [("alice", 3)]
