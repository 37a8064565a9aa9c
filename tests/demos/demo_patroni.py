"""Two PostgreSQL servers under Patroni, with its default times and asynchronous replication. Needs root."""

import json
import shutil
import urllib.request

from demo_cluster import PATIENCE, Failed, wait_for
from demo_ha_cluster import NetworkCluster
from demo_network import run
from demo_postgres import BIN, DATABASE, PRIMARY, REPLICA, ROLE, SERVERS, UNPRIVILEGED

ETCD = "patroni-etcd"
PORT, API_PORT, ETCD_PORT = 5432, 8008, 2379
# Patroni detaches PostgreSQL. In a PID namespace, both end with the process that the cluster started.
CONTAINED = ("unshare", "--pid", "--mount-proc", "--kill-child", *UNPRIVILEGED, "--pdeathsig=keep")


class Patroni:
    """The servers and Patroni's own etcd are processes of `cluster`, each on its own host."""

    members = (*SERVERS, ETCD)
    description = "two PostgreSQL servers under Patroni"

    def __init__(self, cluster: NetworkCluster) -> None:
        self.cluster = cluster
        self.client_ports = dict.fromkeys(SERVERS, PORT)

    def settings(self) -> list[str]:
        """What a manager needs to use this store."""
        hosts = ",".join(f"{self.cluster.host(server)}:{PORT}" for server in SERVERS)
        return [f"store.url=postgres://{ROLE}@{hosts}/{DATABASE}", "leadership.standbys=true"]

    def configuration(self, server: str) -> dict[str, object]:
        host, folder = self.cluster.host(server), self.cluster.folder / server
        return {
            "scope": "demo",
            "name": server,
            "restapi": {"listen": f"{host}:{API_PORT}", "connect_address": f"{host}:{API_PORT}"},
            "etcd3": {"host": f"{self.cluster.host(ETCD)}:{ETCD_PORT}"},
            "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"encoding": "UTF8"}, {"locale": "C"}]},
            "watchdog": {"mode": "off"},  # It would reset the real machine.
            "postgresql": {
                "listen": f"{host}:{PORT}",
                "connect_address": f"{host}:{PORT}",
                "bin_dir": str(BIN),
                "data_dir": str(folder / "data"),
                "pgpass": str(folder / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all,replication all samenet trust"],
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap", "fsync": "off"},
            },
        }

    def start(self, server: str) -> None:
        folder = self.cluster.folder / server
        folder.mkdir(0o700)
        file = folder / "patroni.yml"
        file.write_text(json.dumps(self.configuration(server)))
        for path in (folder, file):
            shutil.chown(path, "postgres", "postgres")
        self.cluster.start_program(server, *CONTAINED, "--reset-env", "/usr/bin/patroni", file)

    def start_all(self) -> None:
        """Returns when the primary takes writes. The replica is still being copied then."""
        self.cluster.folder.chmod(0o711)
        url = f"http://{self.cluster.host(ETCD)}:{ETCD_PORT}"
        self.cluster.start_program(ETCD, "etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}")
        wait_for("Patroni's etcd", lambda: self.passes(ETCD, ETCD_PORT, "/health"), pause=0.2)
        self.start(PRIMARY)
        wait_for("a primary", lambda: self.is_primary(PRIMARY), 2 * PATIENCE, 0.5)
        self.sql(PRIMARY, f"CREATE ROLE {ROLE} LOGIN; GRANT CREATE ON DATABASE {DATABASE} TO {ROLE}")
        self.start(REPLICA)

    def passes(self, member: str, port: int, path: str) -> bool:
        """Whether a health check succeeds. Fails if the process has ended."""
        if not self.cluster.runs(member):
            raise Failed(f"{member} has ended; see {self.cluster.processes[member].log}")
        try:
            urllib.request.urlopen(f"http://{self.cluster.host(member)}:{port}{path}", timeout=2).close()
        except OSError:
            return False
        return True

    def is_primary(self, server: str) -> bool:
        return self.passes(server, API_PORT, "/primary")

    def sql(self, server: str, statements: str) -> str:
        """Runs statements as the superuser, on the server's own host."""
        psql = (BIN / "psql", "-h", self.cluster.host(server), "-p", PORT, "-U", "postgres", "-d", DATABASE)
        return run(*self.cluster.on_host(server), *psql, "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", statements).strip()

    def wait_until_healthy(self) -> None:
        """Waits until the replica streams, asynchronously, and has caught up."""
        query = f"SELECT sync_state, flush_lsn = sent_lsn FROM pg_stat_replication WHERE application_name = '{REPLICA}'"
        wait_for("the replica to stream", lambda: self.sql(PRIMARY, query) == "async|t", 2 * PATIENCE, 0.5)

    def switch_over(self) -> None:
        """Has Patroni demote the primary and promote the replica, which loses no commit."""
        url = f"http://{self.cluster.host(PRIMARY)}:{API_PORT}/switchover"
        roles = json.dumps({"leader": PRIMARY, "candidate": REPLICA}).encode()
        urllib.request.urlopen(url, roles, timeout=2 * PATIENCE).close()
        wait_for("the replica to be promoted", lambda: self.is_primary(REPLICA), 2 * PATIENCE, 0.2)

    def deny_access(self) -> None:
        """Answers every manager with an error, until `allow_access`."""
        self.sql(PRIMARY, f"ALTER ROLE {ROLE} NOLOGIN")
        self.sql(PRIMARY, f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{ROLE}'")

    def allow_access(self) -> None:
        self.sql(PRIMARY, f"ALTER ROLE {ROLE} LOGIN")

    def end(self) -> None:
        for member in self.members:
            if member in self.cluster.processes:
                self.cluster.processes[member].kill()
