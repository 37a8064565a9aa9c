"""A PostgreSQL primary with a streaming replica, as the store of a cluster with standby managers."""

import signal

from testbed.checks import Failed
from testbed.commands import run
from testbed.processes import Group
from testbed.stores.postgres import DATABASE, UNPRIVILEGED, PostgresServer
from testbed.waiting import wait_for

PRIMARY, REPLICA = SERVERS = ("postgres-1", "postgres-2")  # named for their roles at the start
ROLE = "leasehold"
SETTINGS = (
    "fsync=off",  # Processes are killed, the machine is not.
    "wal_retrieve_retry_interval=100ms",  # After a restart, commits hang until the replica has reconnected.
)


class PostgresPair:
    """The servers are processes of `group`."""

    members = SERVERS
    description = "a PostgreSQL primary with a replica"

    def __init__(self, group: Group) -> None:
        self.servers = {name: PostgresServer(group, *SETTINGS, name=name, role=ROLE) for name in SERVERS}
        self.primary, self.replica = self.servers.values()
        self.synchronous = True  # whether the primary's commits wait for the replica

    def settings(self) -> list[str]:
        """What a manager needs to use this store. The replica comes first, so a manager must look for the primary."""
        hosts = ",".join(f"{server.host}:{server.port}" for server in (self.replica, self.primary))
        return [f"store.url=postgres://{ROLE}@{hosts}/{DATABASE}", "leadership.standbys=true"]

    def start(self, server: str) -> None:
        """Starts a server, and does not wait for it."""
        if server == REPLICA:
            # It names no synchronous replica, because it has none once it is promoted.
            self.replica.launch(f"primary_conninfo=host={self.primary.host} port={self.primary.port} user={ROLE}")
        else:
            self.primary.launch(f"synchronous_standby_names={'*' if self.synchronous else ''}")

    def start_all(self) -> None:
        self.primary.create()
        run("cp", "-a", self.primary.data, self.replica.data)
        run(*UNPRIVILEGED, "touch", self.replica.data / "standby.signal")
        for server in SERVERS:
            self.start(server)
        self.wait_until_healthy()

    def sql(self, server: str, statements: str, host: str | None = None) -> str:
        return self.servers[server].sql(statements, host)

    def wait_until_healthy(self) -> None:
        """Waits until the replica streams from the primary."""
        wait_for("both servers to accept connections", lambda: self.primary.accepts() and self.replica.accepts())
        expected = f"streaming|{'sync' if self.synchronous else 'async'}"
        replication = "SELECT state, sync_state FROM pg_stat_replication"
        wait_for(f"the replica to be {expected}", lambda: self.primary.sql(replication) == expected)

    def wait_until_caught_up(self) -> None:
        """Waits until the replica has all that the primary has committed by now."""
        position = self.primary.sql("SELECT pg_current_wal_lsn()")
        query = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
        wait_for("the replica to catch up", lambda: self.replica.sql(query) == "t")

    def lock_holders(self, server: str) -> list[str]:
        """The IP addresses whose sessions hold an advisory lock."""
        locks = "pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND granted"
        return self.sql(server, f"SELECT host(client_addr) FROM {locks}").split()

    def restart(self) -> None:
        """Restarts the primary as `pg_ctl restart` does, with a fast shutdown."""
        self.primary.process.signal(signal.SIGINT)
        if code := self.primary.process.exit_code():
            raise Failed(f"{PRIMARY} ended with {code} after SIGINT")
        self.start(PRIMARY)
        self.wait_until_healthy()

    def promote(self) -> None:
        """Makes the replica a primary."""
        self.replica.promote()

    def kill(self, server: str) -> None:
        self.servers[server].kill()
