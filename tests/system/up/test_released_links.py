"""What two killed units of a release left still counts: their rows, and their files in `--state-dir`.

Nobody could reach the unit `aside`, so `serving` had all shards. Their leases outlast the tests.
"""

import contextlib
import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import xxhash

from system.up.released import COMPAT, Released
from testbed import commands
from testbed.clusters.units import CLUSTER_PORT, CUT_OFF, PARTS, Unit
from testbed.paths import PYTHON
from testbed.ports import free_port, unused_address
from testbed.stores.postgres import PostgresServer, postgres_url
from testbed.stores.sql import Postgres
from testbed.waiting import wait_for

pytestmark = pytest.mark.slow

# Each release, and the one whose service it ran.
RELEASES = {"65584b7": "65584b7", "6d4bd46": "6d4bd46", "bca6801c": "6d4bd46"}


class ReleasedLinks(Released):
    kind_names = ("room",)

    def __init__(self, commit: str, folder: str, postgres: str) -> None:
        self.release = COMPAT / commit
        self.service = COMPAT / RELEASES[commit] / "rooms.py"
        stored = json.loads((self.release / "outputs.json").read_text())
        self.linked = stored["linked"]
        self.unit_ids = stored["given"]["linked"]

        super().__init__(folder, postgres, self.linked["cluster"])
        self.state = self.folder / "state"
        self.cluster_port = free_port(len(PARTS))
        self.addresses: dict[str, str] = {}

    def moved(self, address: str) -> str:
        if address not in self.addresses:
            reserved, self.addresses[address] = unused_address()
            self.resources.enter_context(reserved)
        return self.addresses[address]

    def restore(self) -> None:
        """The folders are made to look as if this user's units had left them on this machine, since a copy proves nothing."""
        self.unpack("postgres-links", 0)
        self.state.mkdir()
        commands.run("tar", "--no-same-owner", "-xmf", self.release / "state-dir.tar.xz", "-C", self.state)

        for folder in list(self.state.iterdir()):
            assert folder.stem == self.folder_stem(0, CLUSTER_PORT)
            record = json.loads((folder / "identity").read_text())
            record["place"] = place_of(folder / "identity")
            record["alive_place"] = place_of(folder / "identity.alive")
            for process in record.keys() & {"writer", "application"}:
                record[process][0] = os.readlink("/proc/self/ns/pid")
            (folder / "identity").write_text(json.dumps(record))
            folder.rename(folder.with_stem(self.folder_stem(os.geteuid(), self.cluster_port)))

    def folder_stem(self, user: int, cluster_port: int) -> str:
        key = f"unit {self.name} {cluster_port}"
        return f"leasehold-{user}-{xxhash.xxh3_64_hexdigest(key.encode())}"

    def start_unit(self) -> Unit:
        variables = {"LEASEHOLD_STATE_DIR": self.state, "LEASEHOLD_CLUSTER_PORT": self.cluster_port}
        variables["LEASEHOLD__LEASE__DURATION"] = self.linked["lease"]
        return self.up("unit", "--key", "path:/rooms/{key}", "--", PYTHON, self.service, **variables)

    def status(self) -> str:
        return " ".join(self.run("status").stdout.split())

    @contextlib.contextmanager
    def revived(self, role: str) -> Iterator[Callable[[], None]]:
        """Holds the lock of that unit's row. The caller renews the row with what this yields."""
        unit_id = self.unit_ids[role]
        with contextlib.closing(Postgres(self.store)) as session:

            def renew() -> None:
                session.sql("UPDATE leasehold.units SET seen = now() WHERE id = $1", unit_id)

            session.sql("SELECT pg_advisory_lock(hashtextextended('leasehold unit ' || $1, 0))", unit_id)
            renew()
            yield renew


def place_of(file: Path) -> str:
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{file.stat().st_dev}/{file.stat().st_ino}"


@pytest.fixture(params=RELEASES)
def old(request: pytest.FixtureRequest, server: PostgresServer, folder: str) -> Iterator[ReleasedLinks]:
    with ReleasedLinks(request.param, folder, postgres_url(server.port, server.create_database())) as old:
        old.restore()
        # A unit removes the rows that have been dead for an hour.
        old.sql("UPDATE leasehold.units SET seen = now()")
        yield old
        old.print_logs(25)


def test_released_identity_files_free_the_shards_and_only_a_live_row_is_quoted(old: ReleasedLinks) -> None:
    folders = list(old.state.iterdir())
    unit = old.start_unit().await_ready()
    old.await_balance(1)
    wait_for("the folders to go", lambda: not any(it.exists() for it in folders))

    problem = old.linked["problem"].replace(old.linked["aside"], old.moved(old.linked["aside"]))
    assert problem not in old.status()
    with old.revived("aside") as renew:
        wait_for("`status` to quote the problem", lambda: renew() or problem in old.status(), 0.2)
        assert unit.is_ready()


def test_a_unit_that_cannot_reach_a_released_unit_stays_out_until_that_is_gone(old: ReleasedLinks) -> None:
    with old.revived("serving") as renew:
        unit = old.start_unit()
        link = f"cannot reach {old.moved(old.linked['serving'])}"
        wait_for("it to name that unit", lambda: renew() or link in unit.output(), 0.2)
        wait_for("it to stay out", lambda: renew() or unit.health() == CUT_OFF, 0.2)

    unit.await_ready()
    old.await_balance(1)
