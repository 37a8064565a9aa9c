"""The ledger's PostgreSQL: a primary that asks for a password, and a machine for an asynchronous replica."""

import json
import signal

from testbed.checks import expect
from testbed.clusters.units import NetworkUnits
from testbed.stores.postgres import DATABASE, PROGRAMS, ROLE, PostgresServer, psql
from testbed.waiting import wait_for
from testbed.workloads.ledger_judge import Entry

SERVERS, LOGIN = ("postgres-1", "postgres-2"), "ledger"
# Processes are killed, and machines are not. SCRAM would take much of the time of a debug build.
SETTINGS = ("fsync=off", "password_encryption=md5", "wal_keep_size=64MB", "max_connections=200")
POLL_S = 0.5

# One statement, so that both are of one snapshot.
ROWS = """SELECT json_build_array(
    (SELECT coalesce(json_agg(json_build_array(key, number, value)), '[]') FROM leasehold_objects.entries),
    (SELECT coalesce(json_object_agg(key, state->'checksum'), '{}') FROM leasehold_objects.objects))"""
WORK_DUE_BY = """
    SELECT method FROM leasehold_objects.messages WHERE due_at < to_timestamp('{0}')
    UNION SELECT 'alarm of ' || kind FROM leasehold_objects.objects
    WHERE alarm_at < to_timestamp('{0}') OR (kind = 'job' AND alarm_at IS NOT NULL)"""
IS_RECONCILED = """
    SELECT bool_and((value::json->>'number')::int = ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int)
    FROM leasehold.records WHERE key LIKE 'timeline%'"""
# The sessions that renew the rows in `units`. Each holds the lock of its row.
RENEWING_SESSIONS = """
    SELECT pid FROM pg_locks, leasehold.units WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'
    AND (classid::bigint << 32 | objid::bigint) = hashtextextended('leasehold unit ' || id, 0)"""


def admin_url(server: PostgresServer, database: str = DATABASE) -> str:
    return f"postgres://{ROLE}@{server.host}:{server.port}/{database}"


def login_url(*servers: PostgresServer) -> str:
    hosts = ",".join(f"{it.host}:{it.port}" for it in servers)
    return f"postgres://{LOGIN}@{hosts}/{DATABASE}"


def read_rows(server: PostgresServer, database: str = DATABASE) -> tuple[list[Entry], dict[str, int]]:
    """All entries, and the checksum in each state. It works while the server is cut off."""
    client = [*server.group.on_host(server.name), PROGRAMS / "psql", admin_url(server, database)]
    entries, checksums = json.loads(psql(client, ROWS))
    return [Entry(key, number, *value) for key, number, value in entries], checksums


class Database:
    def __init__(self, site: NetworkUnits) -> None:
        self.network, self.passfile = site.network, site.folder / "passfile"
        # They change places at each promotion.
        self.primary, self.other = (PostgresServer(site, *SETTINGS, name=name) for name in SERVERS)
        self.url = login_url(self.primary, self.other)
        # The one that units were last given.
        self.password = "first"
        # The entries that failovers have lost, and those that the last promoted server began with.
        self.lost: set[Entry] = set()
        self.replicated: set[Entry] = set()

    def start(self) -> None:
        self.primary.create()
        self.primary.admit(f"host all {LOGIN} samenet md5", "host all,replication all samenet trust")
        self.primary.start()
        self.primary.sql(
            f"CREATE ROLE {LOGIN} LOGIN PASSWORD '{self.password}'; GRANT ALL ON DATABASE {DATABASE} TO {LOGIN}"
        )
        self.hand_out(self.password)

    def hand_out(self, password: str) -> None:
        (draft := self.passfile.with_suffix(".new")).touch(0o600)
        draft.write_text(f"*:*:*:{LOGIN}:{password}\n")
        draft.replace(self.passfile)
        self.password = password

    def demand(self, password: str) -> None:
        """Changes the password, and ends the sessions that the old one has opened."""
        self.primary.sql(f"ALTER ROLE {LOGIN} PASSWORD '{password}'")
        self.primary.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{LOGIN}'")

    def leave_one_session(self, host: str) -> None:
        """Ends all sessions of the unit at this address, except the one that renews its row in `units`."""
        sessions = f"pg_stat_activity WHERE client_addr = '{host}'"
        spared = self.primary.sql(f"SELECT pid FROM {sessions} AND pid IN ({RENEWING_SESSIONS})").split()
        expect(len(spared) == 1, f"{len(spared)} sessions of {host} renew a row")

        ended = self.primary.sql(f"SELECT count(pg_terminate_backend(pid)) FROM {sessions} AND pid <> {spared[0]}")
        expect(int(ended) > 0, f"{host} had no other session")

    def shut_down(self) -> None:
        self.primary.process.signal(signal.SIGINT)
        expect(self.primary.process.exit_code() == 0, f"{self.primary.name} did not shut down in order")

    def start_replica(self) -> None:
        self.other.copy_from(self.primary, "--write-recovery-conf")
        self.other.start()
        streams = "SELECT state FROM pg_stat_replication"
        wait_for("the replica to stream", lambda: self.primary.sql(streams) == "streaming", POLL_S)

    def start_lagging_replica(self) -> None:
        """From now on, the primary commits what the replica will never get."""
        self.start_replica()
        self.network.separate(self.other.name, [self.primary.name])

    def promote(self) -> None:
        """Of a lagging replica."""
        self.replicated = set(read_rows(self.other)[0])
        self.switch_over()
        self.network.heal(self.primary.name, any)

    def switch_over(self) -> None:
        self.other.promote()
        self.primary, self.other = self.other, self.primary

    def write_off_former_primary(self) -> None:
        """What only that server has by now is the database's own loss. What it commits later is not."""
        self.lost |= set(read_rows(self.other)[0]) - self.replicated

    def is_reconciled(self) -> bool:
        """Whether a leader has stored the primary's timeline. By then it has granted on it to every executor."""
        return self.primary.sql(IS_RECONCILED) == "t"

    def work_due_by(self, unix_time: float) -> list[str]:
        return self.primary.sql(WORK_DUE_BY.format(unix_time)).splitlines()

    def recent_clients(self) -> set[str]:
        """The addresses of the units that have lately sent the primary a statement."""
        recent = f"usename = '{LOGIN}' AND query_start > now() - interval '10 s'"
        return set(self.primary.sql(f"SELECT host(client_addr) FROM pg_stat_activity WHERE {recent}").split())

    def sessions(self) -> int:
        """Without the short ones, by which processes check the servers."""
        lasting = f"usename = '{LOGIN}' AND backend_start < now() - interval '1 s'"
        return int(self.primary.sql(f"SELECT count(*) FROM pg_stat_activity WHERE {lasting}"))
