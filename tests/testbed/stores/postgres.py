"""A PostgreSQL server of a test's own."""

import contextlib
import itertools
import os
import shutil
import signal
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from testbed.checks import Failed
from testbed.commands import attempt, run
from testbed.ports import free_port
from testbed.priority import has_high_priority, raise_priority
from testbed.processes import Child, Group
from testbed.waiting import poll, wait_for

# Debian's PostgreSQL 15.
PROGRAMS = Path("/usr/lib/postgresql/15/bin")
ROLE, DATABASE = "test", "postgres"
# PostgreSQL refuses root. The IPC namespace removes the shared memory that a killed server would leave behind.
AS_POSTGRES = ("unshare", "--ipc", "setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups")
UNPRIVILEGED = ("env", "--chdir=/", *(AS_POSTGRES if os.geteuid() == 0 else ()))
SETTINGS = ("unix_socket_directories=", "dynamic_shared_memory_type=mmap")
# Seconds that a server gets to end its children, before they are killed.
CHILDREN_END_WITHIN = 1.0


def postgres_url(port: int, database: str = DATABASE) -> str:
    """Of a server on loopback, or of a relay before it."""
    return f"postgres://{ROLE}@127.0.0.1:{port}/{database}?sslmode=disable"


def psql(client: Iterable[object], statements: str) -> str:
    """The rows that a command of `psql` gets, one on each line, with `|` between the columns."""
    return run(*client, "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", statements).removesuffix("\n")


class PostgresServer:
    """A process of `group`, with which it ends. It keeps its port and its data over restarts."""

    programs = PROGRAMS

    def __init__(self, group: Group, *settings: str, name: str = "postgres", role: str = ROLE) -> None:
        self.group, self.settings, self.name, self.role = group, settings, name, role
        self.host, self.port, self.data = group.host(name), free_port(), group.folder / name
        self.numbers = itertools.count()
        group.shutdowns.callback(self.crash)

    @property
    def process(self) -> Child:
        return self.group.processes[self.name]

    @property
    def url(self) -> str:
        return postgres_url(self.port)

    def make_folder(self) -> None:
        self.data.mkdir(0o700)
        if os.geteuid() == 0:
            self.data.parent.chmod(0o711)
            shutil.chown(self.data, "postgres", "postgres")

    def copy_from(self, source: "PostgresServer", *options: str) -> None:
        """Replaces the data folder by a physical copy of a running server. `options` are those of pg_basebackup."""
        if self.data.exists():
            shutil.rmtree(self.data)
        self.make_folder()
        address = ("-h", source.host, "-p", source.port, "-U", source.role)
        backup = (self.programs / "pg_basebackup", *address, "--checkpoint=fast", "--no-sync", "--no-manifest", *options)
        run(*self.group.on_host(self.name), *UNPRIVILEGED, *backup, "-D", self.data)

    def create(self) -> None:
        """Makes the data folder. `role` is the superuser, and the server's own subnets need no password."""
        self.make_folder()
        options = ("--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync", f"--username={self.role}")
        run(*UNPRIVILEGED, self.programs / "initdb", *options, self.data)
        self.admit("host all,replication all samenet trust")

    def admit(self, *rules: str) -> None:
        """Replaces pg_hba.conf, for the next start."""
        (self.data / "pg_hba.conf").write_text("".join(f"{rule}\n" for rule in rules))

    def launch(self, *settings: str) -> None:
        """Starts it, and does not wait for it."""
        flags = (f"--{it}" for it in (*SETTINGS, *self.settings, *settings))
        address = ("-h", self.host, "-p", self.port)
        Child(self.group, self.name, [*UNPRIVILEGED, self.programs / "postgres", "-D", self.data, *address, *flags])
        if has_high_priority():
            # Each backend starts a session of its own, and would fall behind the test's other processes.
            raise_priority(self.process.pid, inherited=True)

    def start(self) -> None:
        """Makes the data folder if there is none, and returns when the server accepts connections."""
        if not self.data.exists():
            self.create()
        self.launch()
        wait_for(f"{self.name} to accept connections", self.accepts)

    def client(self, program: str, host: str | None = None) -> list[object]:
        """The command of a client program, run on the machine of `host` or else on the server's own."""
        address = ("-h", self.host, "-p", self.port, "-U", self.role, "-d", DATABASE)
        return [*self.group.on_host(host or self.name), self.programs / program, *address]

    def accepts(self) -> bool:
        """Whether it accepts connections. Fails if it has ended."""
        self.process.must_run()
        return attempt(*self.client("pg_isready")).returncode == 0

    def sql(self, statements: str, host: str | None = None) -> str:
        return psql(self.client("psql", host), statements)

    def rows(self, query: str) -> list[list[str]]:
        return [line.split("|") for line in self.sql(query).splitlines()]

    def create_database(self) -> str:
        name = f"test{next(self.numbers)}"
        self.sql(f"CREATE DATABASE {name}")
        return name

    def promote(self) -> None:
        """Makes this replica a primary.

        A statement that waits holds a snapshot. That can block the replay which the promotion must finish first.
        """
        self.sql("SELECT pg_promote(wait => false)")
        wait_for(f"the promotion of {self.name}", lambda: self.sql("SELECT pg_is_in_recovery()") == "f")

    def kill(self) -> None:
        """Kills it and all its children. It is stopped first, so that it starts no others."""
        try:
            self.process.freeze()
            self.kill_children()
        finally:
            self.group.signal(self.name, signal.SIGKILL)

    def kill_children(self) -> None:
        for child in self.group.adopt_children(self.process):
            child.kill()

    def crash(self) -> None:
        """Ends it without a checkpoint, so that the next start recovers from the log.

        One SIGQUIT is not enough. A connection that arrives during the shutdown gets a child that PostgreSQL 15 never
        signals, and that waits 60 s for its client's first message.
        """
        if self.name not in self.group.processes:
            return
        for number in (signal.SIGQUIT, signal.SIGCONT):  # It may be frozen.
            self.group.signal(self.name, number)

        def has_ended() -> bool:
            self.kill_children()
            return self.process.has_ended()

        if not (self.process.has_ended(within=CHILDREN_END_WITHIN) or poll(has_ended)):
            raise Failed(f"{self.name} did not end after SIGQUIT; see {self.process.log}")
        self.process.exit_code()


@contextlib.contextmanager
def postgres_server(*settings: str) -> Iterator[PostgresServer]:
    """A running server on loopback. It has a folder of its own, because the user `postgres` cannot enter pytest's."""
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Group(folder) as group:
        server = PostgresServer(group, *settings)
        server.start()
        yield server
