"""PgBouncer before a server of the test's own. The variable PGBOUNCER names another build than Debian's."""

import os

from testbed.ports import free_port
from testbed.processes import Child, Group
from testbed.stores.postgres import PROGRAMS, UNPRIVILEGED, PostgresServer, postgres_url, psql
from testbed.waiting import wait_for

PROGRAM = os.environ.get("PGBOUNCER", "/usr/sbin/pgbouncer")


class PgBouncer:
    """A process of `group`. It pools the database of the URL `direct`, and `url` leads through it."""

    def __init__(self, group: Group, server: PostgresServer, direct: str, mode: str = "session", size: int = 40) -> None:
        self.port, database = free_port(), direct.partition("?")[0].rpartition("/")[2]
        self.url = postgres_url(self.port, database)
        (file := group.folder / "pgbouncer.ini").write_text(
            f"[databases]\n{database} = host=127.0.0.1 port={server.port} user={server.role}\n[pgbouncer]\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\nauth_type = any\n"
            f"admin_users = {server.role}\npool_mode = {mode}\ndefault_pool_size = {size}\n"
        )
        group.folder.chmod(0o711)
        process = Child(group, "pgbouncer", [*UNPRIVILEGED, PROGRAM, file])
        wait_for("PgBouncer", lambda: process.must_run() or "process up" in process.log.read_text())

    def set(self, name: str, value: object) -> None:
        """Changes a setting. Its clients stay connected."""
        psql([PROGRAMS / "psql", postgres_url(self.port, "pgbouncer")], f"SET {name} = '{value}'")
