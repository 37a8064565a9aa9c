"""A PostgreSQL primary with a streaming replica, as the store of a cluster with standby managers. Needs root."""

import os
import shutil
import signal
from pathlib import Path

from demo_cluster import PATIENCE, Failed, free_port, wait_for
from demo_network import run

BIN = Path("/usr/lib/postgresql/15/bin")
PRIMARY, REPLICA = SERVERS = ("postgres-1", "postgres-2")  # named for their roles at the start
ROLE, DATABASE = "leasehold", "postgres"
# PostgreSQL refuses root. The IPC namespace removes the shared memory that a killed server would leave behind.
UNPRIVILEGED = ("unshare", "--ipc", "setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups")
SETTINGS = (
    "unix_socket_directories=",
    "dynamic_shared_memory_type=mmap",
    "fsync=off",  # Processes are killed, the machine is not.
    "wal_retrieve_retry_interval=100ms",  # After a restart, commits hang until the replica has reconnected.
)


class Postgres:
    """The servers are processes of `cluster`. Each keeps its data and its port over restarts."""

    members = SERVERS
    description = "a PostgreSQL primary with a replica"

    def __init__(self, cluster):
        self.cluster = cluster
        self.ports = {server: free_port() for server in SERVERS}
        self.synchronous = True  # whether the primary's commits wait for the replica

    def settings(self):
        """What a manager needs to use this store. The replica comes first, so a manager must look for the primary."""
        hosts = ",".join(f"{self.cluster.host(server)}:{self.ports[server]}" for server in (REPLICA, PRIMARY))
        return [f"store.url=postgres://{ROLE}@{hosts}/{DATABASE}", "leadership.standbys=true"]

    def data(self, server):
        return self.cluster.folder / server

    def create(self):
        """Makes the primary's data folder, and the replica's as a copy of it."""
        primary = self.data(PRIMARY)
        self.cluster.folder.chmod(0o711)
        primary.mkdir(0o700)
        shutil.chown(primary, "postgres", "postgres")
        initdb = (BIN / "initdb", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync", "-U", ROLE)
        run("env", "--chdir=/", *UNPRIVILEGED, *initdb, primary)
        (primary / "pg_hba.conf").write_text("host all,replication all samenet trust\n")
        run("cp", "-a", primary, self.data(REPLICA))
        run(*UNPRIVILEGED, "touch", self.data(REPLICA) / "standby.signal")

    def start(self, server):
        """Starts a server, and does not wait for it."""
        if server == REPLICA:
            # It names no synchronous replica, because it has none once it is promoted.
            role = f"primary_conninfo=host={self.cluster.host(PRIMARY)} port={self.ports[PRIMARY]} user={ROLE}"
        else:
            role = f"synchronous_standby_names={'*' if self.synchronous else ''}"
        self.cluster.start_program(
            server, *UNPRIVILEGED, BIN / "postgres", "-D", self.data(server), "-h", self.cluster.host(server),
            "-p", str(self.ports[server]), *(f"--{setting}" for setting in (*SETTINGS, role)),
        )  # fmt: skip

    def start_all(self):
        self.create()
        for server in SERVERS:
            self.start(server)
        self.wait_until_healthy()

    def client(self, program, server, host=None):
        """The command of a client program, run on `host` or else on the server's own."""
        address = ("-h", self.cluster.host(server), "-p", self.ports[server], "-U", ROLE, "-d", DATABASE)
        return [*self.cluster.on_host(host or server), BIN / program, *address]

    def sql(self, server, statements, host=None):
        """The rows that a server answers, one on each line, with `|` between the columns."""
        return run(*self.client("psql", server, host), "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", statements).strip()

    def accepts(self, server):
        """Whether a server accepts connections. Fails if it has ended."""
        if not self.cluster.runs(server):
            raise Failed(f"{server} has ended; see {self.cluster.processes[server].log}")
        try:
            run(*self.client("pg_isready", server))
        except Failed:
            return False
        return True

    def wait_until_healthy(self):
        """Waits until the replica streams from the primary."""
        wait_for("both servers to accept connections", lambda: all(map(self.accepts, SERVERS)))
        expected = f"streaming|{'sync' if self.synchronous else 'async'}"
        replication = "SELECT state, sync_state FROM pg_stat_replication"
        wait_for(f"the replica to be {expected}", lambda: self.sql(PRIMARY, replication) == expected)

    def wait_until_caught_up(self) -> None:
        """Waits until the replica has all that the primary has committed by now."""
        position = self.sql(PRIMARY, "SELECT pg_current_wal_lsn()")
        wait_for("the replica to catch up", lambda: self.sql(REPLICA, f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == "t")

    def lock_holders(self, server):
        """The hosts whose sessions hold an advisory lock."""
        locks = "pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND granted"
        return self.sql(server, f"SELECT host(client_addr) FROM {locks}").split()

    def restart(self):
        """Restarts the primary as `pg_ctl restart` does, with a fast shutdown."""
        self.cluster.signal(PRIMARY, signal.SIGINT)
        if code := self.cluster.processes[PRIMARY].wait(PATIENCE):
            raise Failed(f"{PRIMARY} ended with {code} after SIGINT")
        self.start(PRIMARY)
        self.wait_until_healthy()

    def promote(self):
        """Makes the replica a primary."""
        if self.sql(REPLICA, f"SELECT pg_promote(wait_seconds => {PATIENCE / 2:.0f})") != "t":
            raise Failed(f"{REPLICA} was not promoted in time; see {self.cluster.processes[REPLICA].log}")

    def kill(self, server):
        """Kills a server and all its child processes. It is stopped first, so that it starts no others."""
        pid = self.cluster.processes[server].pid
        self.cluster.signal(server, signal.SIGSTOP)
        try:
            wait_for(f"{server} to stop", lambda: self.cluster.frozen(server), pause=0.005)
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), signal.SIGKILL)
        finally:
            self.cluster.signal(server, signal.SIGKILL)

    def end(self):
        for server in SERVERS:
            if server in self.cluster.processes and self.cluster.runs(server):
                self.kill(server)
