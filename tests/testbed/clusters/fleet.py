"""Any number of units, each on a machine of its own, and their PostgreSQL on another. Needs root."""

from pathlib import Path

from testbed.checks import Failed
from testbed.clusters.units import NetworkUnits, Unit, Variables
from testbed.paths import BIN
from testbed.stores.postgres import DATABASE, ROLE, PostgresServer
from testbed.waiting import poll, wait_for

POSTGRES = "postgres"
SESSIONS_OF_A_UNIT = 30
# Many units on few cores start slowly.
START_S, POLL_S = 300, 1


class Fleet(NetworkUnits):
    def __init__(self, folder: str | Path, machines: int, binaries: str | Path = BIN) -> None:
        self.machines = [f"unit-{number}" for number in range(1, machines + 1)]
        super().__init__(folder, (POSTGRES, *self.machines), binaries)
        self.database = PostgresServer(self, "fsync=off", f"max_connections={SESSIONS_OF_A_UNIT * machines}")
        self.store = f"postgres://{ROLE}@{self.database.host}:{self.database.port}/{DATABASE}"

    def defaults(self, name: str) -> Variables:
        return super().defaults(name) | {
            "LEASEHOLD_NAME": self.name,
            "LEASEHOLD_STORE": self.store,
            "LEASEHOLD__CLUSTER__SHARD_COUNT": self.shards,
        }

    def open(self) -> None:
        self.network.fix_neighbours()
        self.database.start()

    def add(self, count: int, *words: object, **variables: object) -> list[Unit]:
        """Starts so many units at once on machines that have had none, and waits until each is ready."""
        added = [self.up(name, *words, **variables) for name in self.machines[len(self.units) :][:count]]
        for unit in added:
            if not poll(lambda unit=unit: unit.must_run() or unit.is_ready(), POLL_S, START_S):
                raise Failed(f"waited in vain for {unit.name} to be ready; it says {unit.health()!r}")
        return added

    def await_shares(self) -> None:
        wait_for("the units to share all shards", lambda: self.settled(len(self.running())), POLL_S, START_S)

    def stored_shards(self) -> list[list[str]]:
        """Each shard with its state, owner and epoch. It needs no leader."""
        return self.database.rows("SELECT shard, state, executor, epoch FROM leasehold.shards ORDER BY shard")

    def lines(self, words: str) -> list[str]:
        """Those with these words in the logs of all units, also of the ones that have ended."""
        return [f"{it.name}: {line}" for it in self.units.values() for line in it.output().splitlines() if words in line]
