"""A manager, a database, and copies of the application that app.py describes."""

import contextlib
import json
import re
import sys
import time
from collections.abc import Iterator
from functools import cached_property
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

import xxhash

from testbed.calls import Answer, answer, call, send
from testbed.clusters.local import LONG, LocalCluster
from testbed.commands import run
from testbed.paths import BIN, NODE
from testbed.processes import Child
from testbed.stores.postgres import PostgresServer, postgres_url
from testbed.stores.postgres_relay import PostgresRelay
from testbed.stores.sql import Postgres, Sqlite
from testbed.waiting import PATIENCE, wait_for

HERE = Path(__file__).resolve().parent
COMMANDS = {
    "python": [sys.executable, "-B", HERE / "app.py"],
    "node": [NODE, HERE / "app.mjs"],
    "rust": [BIN / "examples/objects-app"],
}
SHARDS = 4
MIB = 1 << 20
HOUR_MS = 3_600_000
# The `store_timeout` of the tests that wait for it.
STORE_TIMEOUT = 2
ASYNC_STEPS = ("get", "page", "trim", "hold", "call", "ask")

Step = list[Any]


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def shard_of(key: str) -> int:
    return xxhash.xxh3_64_intdigest(key.encode()) % SHARDS


def note(value: object) -> Step:
    """The step that appends to the log which `Cluster.notes` reads."""
    return ["append", "log", value]


def tell(key: str, *steps: Step, method: str = "run") -> Step:
    return ["send", method, key, steps]


def timer(key: str, *steps: Step, method: str = "run", **when: object) -> Step:
    return ["timer", method, key, steps, when]


def start(task: str, tag: str) -> Step:
    return ["start", task, tag]


class Row(NamedTuple):
    n: Any
    version: int
    alarm: int | None = None


class Follower:
    """The stream of /follow."""

    def __init__(self, connection: HTTPConnection) -> None:
        self.connection, self.response, self.cursor = connection, connection.getresponse(), None

    def line(self) -> Any:
        return json.loads(self.response.readline())

    def take(self, count: int) -> list[tuple[int, Any]]:
        """The number and the value of the next entries."""
        entries = []
        for _ in range(count):
            line = self.line()
            assert isinstance(line, list), (line, entries[-3:])
            self.cursor = line[0]
            entries.append((line[1], line[2]))
        return entries

    def close(self) -> None:
        self.response.close()
        self.connection.close()


class App(Child):
    def events(self, name: str) -> list[str]:
        return re.findall(f"event {name} (.*)\n", self.log.read_text())

    def logs(self, name: str, value: str, count: int = 1) -> None:
        wait_for(f"{self.name} to log {count} x {name} {value}", lambda: self.events(name).count(value) >= count)

    @cached_property
    def address(self) -> str:
        wait_for(f"{self.name} to join", lambda: self.events("joined") or self.has_ended())
        assert not self.has_ended(), self.log.read_text()
        return self.events("joined")[0]

    def send(self, route: str, key: str, **fields: object) -> HTTPConnection:
        return send(self.address, f"POST /{route}", {"key": key, **fields})

    def turn(self, key: str, **steps: object) -> Answer:
        return answer(self.send("turn", key, **steps))

    def change(self, key: str, **steps: object) -> int:
        """A turn that must succeed. Returns `n`."""
        return self.turn(key, **steps).value["n"]

    def begin(self, key: str, tag: str, **steps: object) -> HTTPConnection:
        """Returns once the block of a turn has made its changes."""
        pending = self.send("turn", key, tag=tag, **steps)
        self.logs("begun", tag)
        return pending

    def enqueue(self, key: str, **steps: object) -> HTTPConnection:
        """Returns once a turn waits for its key."""
        before = self.metric("waiting_turns")
        pending = self.send("turn", key, **steps)
        self.reports("waiting_turns", before + 1)
        return pending

    def read(self, key: str) -> Answer:
        return answer(self.send("read", key))

    def n(self, key: str) -> int:
        return self.read(key).value["n"]

    def begin_call(self, key: str, method: str, *args: object, **options: object) -> HTTPConnection:
        return self.send("call", key, method=method, args=args, **options)

    def call(self, key: str, method: str, *args: object, **options: object) -> Answer:
        return answer(self.begin_call(key, method, *args, **options))

    def run(self, key: str, *steps: Step, **options: object) -> list[Any]:
        """A call of a room that must succeed. Returns the values of its steps."""
        is_async = any(step[0] in ASYNC_STEPS for step in steps)
        return self.call(key, "run_async" if is_async else "run", steps, **options).value

    def begin_task(self, key: str, task: str = "single", tag: str | None = None) -> None:
        """Returns once the task has made its first call in this process. Its tag is the key by default."""
        self.run(key, start(task, tag or key))
        self.logs("attempt", key)

    def open(self, key: str, *steps: Step) -> Answer:
        return answer(self.send("open", key, steps=steps))

    def ask(self, key: str, *step: object) -> Answer:
        return answer(self.send("ask", key, **{"step": step} if step else {}))

    def follow(self, key: str, **fields: object) -> Follower:
        follower = Follower(self.send("follow", key, **fields))
        self.group.followers.callback(follower.close)
        return follower

    def last_error(self) -> str:
        return self.events("error")[-1]

    def held(self) -> dict[int, int]:
        """Shard to epoch."""
        return dict(call(self.address, "GET /held").value)

    def holds(self, count: int) -> None:
        wait_for(f"{self.name} to hold {count} shards", lambda: len(self.held()) == count)

    def metrics(self) -> str:
        response = call(self.address, "GET /metrics")
        assert response.status == 200, response
        return response.text

    def metric(self, name: str, **labels: str) -> float:
        """The sum of the series of `leasehold_objects_NAME` that have these labels."""
        series = re.findall(rf"^leasehold_objects_{name}(\{{.*\}})? (\S+)$", self.metrics(), re.MULTILINE)
        return sum(float(value) for has, value in series if all(f'{k}="{v}"' in has for k, v in labels.items()))

    def reports(self, name: str, value: float) -> None:
        wait_for(f"{name} to be {value}", lambda: self.metric(name) == value)


class Cluster(LocalCluster):
    """One application, `owner`, has every shard. They reach PostgreSQL through `relay`, or use SQLite."""

    def __init__(self, folder: Path, language: str, server: PostgresServer | None) -> None:
        super().__init__(folder)
        self.language = language
        if server:
            name, self.relay = server.create_database(), PostgresRelay(server.port)
            self.resources.callback(self.relay.close)
            self.store, self.database = postgres_url(self.relay.port, name), Postgres(postgres_url(server.port, name))
        else:
            self.store, self.database = f"sqlite:{folder}/objects.db", Sqlite(folder / "objects.db")
        self.resources.callback(self.database.close)
        self.sql = self.database.sql
        self.followers = self.resources.enter_context(contextlib.ExitStack())

    def app(self, language: str | None = None, **options: object) -> App:
        """Starts an application, and does not wait for it."""
        language, name = language or self.language, f"h{next(self.numbers)}"
        basics = {"managers": self.manager_grpc, "name": name, "store": self.store}
        options = basics | {"grace": LONG, "stall_timeout": LONG, "store_timeout": PATIENCE / 2} | options
        if language == "rust":
            del options["stall_timeout"]
        return App(self, name, [*COMMANDS[language], json.dumps(options)])

    @contextlib.contextmanager
    def worker(self, language: str | None = None, **options: object) -> Iterator[App]:
        """A process that holds no shards. It reads the secret from the store, unless it has a `secret_file`."""
        basics = {"managers": self.manager_grpc, "worker": True} | (
            {} if "secret_file" in options else {"store": self.store}
        )
        worker = App(
            self, f"w{next(self.numbers)}", [*COMMANDS[language or self.language], json.dumps(basics | options)]
        )
        try:
            yield worker
        finally:
            self.kill_with_children(worker)

    def boot(self, *settings: str, lease: float = LONG, **options: object) -> App:
        """Starts a manager and the owner."""
        self.cluster(SHARDS, *settings, lease=lease)
        self.owner = self.app(**options)
        self.owner.holds(SHARDS)
        return self.owner

    def add_spare(self, language: str | None = None, **options: object) -> App:
        """Starts an application that gets no shard until a move."""
        self.admin("rebalance", "pause")
        self.spare = self.app(language, **options)
        self.spare.holds(0)
        self.admin("drain", self.spare.name)
        self.admin("rebalance", "resume")
        return self.spare

    def begin_move(self) -> None:
        self.move_all(self.owner, self.spare)

    def finish_move(self) -> App:
        self.owner, self.spare = self.spare, self.owner
        self.owner.holds(SHARDS)
        return self.owner

    def move(self) -> App:
        """Hands every shard to the spare, and returns it."""
        self.begin_move()
        return self.finish_move()

    def fail_over(self) -> App:
        """Kills the owner, and returns the spare once that has every shard."""
        self.owner.kill()
        self.admin("undrain", self.spare.name)
        return self.finish_move()

    def replace_owner(self) -> App:
        """Starts a successor for an owner that was killed or frozen."""
        self.spare = self.app()
        return self.finish_move()

    def await_mark(self) -> None:
        """Waits until the database has its mark, which it gets just before the first shard is acquired."""
        wait_for("the first acquisition", lambda: self.sql("SELECT 1 FROM shards"))

    def use_limited_login(self) -> None:
        """Later processes may read and write the tables that exist, and own none."""
        self.await_mark()
        login = f"limited{self.sql('SELECT pg_backend_pid()')[0][0]}"
        self.sql(f"CREATE ROLE {login} LOGIN")
        self.sql(f"GRANT USAGE ON SCHEMA leasehold_objects TO {login}")
        self.sql(f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA leasehold_objects TO {login}")
        self.store = self.store.replace("test@", f"{login}@")

    def apply_schema(self) -> None:
        """Runs the SQL of `objects schema` twice, which must do no harm."""
        script = run(BIN / "shard-manager", "objects", "schema")
        for _ in range(2):
            self.database.run(self.database.connection.execute(script))

    def key(self, shard: int = 0) -> str:
        """A new key of that shard."""
        return next(key for number in self.numbers if shard_of(key := f"key-{number}") == shard)

    def row(self, key: str, kind: str = "counter") -> Row | None:
        columns = f"state, version, {self.database.as_ms('alarm_at')}"
        rows = self.sql(f"SELECT {columns} FROM objects WHERE kind = $1 AND key = $2", kind, key)
        return next((Row(json.loads(state)["n"], *rest) for state, *rest in rows), None)

    def room(self, key: str) -> Row | None:
        return self.row(key, "room")

    def entries(self, key: str, name: str = "log") -> list[tuple[Any, Any]]:
        """What the view shows of a room's log, or of its map."""
        where = "namespace = 'leasehold' AND kind = 'room' AND key = $1 AND name = $2"
        rows = self.sql(f"SELECT number, entry_key, value FROM entries WHERE {where} ORDER BY 1, 2", key, name)
        return [(number or entry_key, json.loads(value)) for number, entry_key, value in rows]

    def notes(self, key: str) -> list[Any]:
        return [value for _, value in self.entries(key)]

    def waiting(self, sender: str, where: str = "true") -> int:
        """How many messages and timers of a room are stored."""
        return self.sql(f"SELECT count(*) FROM messages WHERE key = $1 AND {where}", sender)[0][0]

    def delivers(self, *senders: str) -> None:
        wait_for(f"the messages of {senders} to go", lambda: not any(map(self.waiting, senders)))

    def final_notes(self, key: str) -> list[Any]:
        """The notes of a room once its tasks, timers and messages have gone."""
        self.delivers(key)
        return self.notes(key)

    def fails(self, sender: str, count: int = 1) -> None:
        wait_for(f"{count} messages of {sender} to fail", lambda: self.waiting(sender, "failures > 0") == count)

    def timers_pass(self, ms: int = 0) -> None:
        """Runs a timer of shard 0 that is due after now and `ms`. Earlier ones have then had their chance."""
        key = self.key()
        self.owner.run(key, timer(key, ["add", 1], at=max(ms, now_ms()) + 50))
        self.delivers(key)

    def problems(self) -> list[tuple[str, str]]:
        """What `status` says of objects, each with its key."""
        return sorted((it["what"], it["object"]["key"]) for it in self.report("status")["problems"] if it.get("object"))

    def shows(self, *problems: tuple[str, str]) -> None:
        wait_for(f"status to show {problems}", lambda: self.problems() == sorted(problems), 0.1)

    def insert(self, key: str, state: str, kind: str = "counter") -> None:
        columns = "namespace, kind, key, shard, version, state"
        statement = f"INSERT INTO objects ({columns}) VALUES ('leasehold', $1, $2, $3, 1, $4)"
        self.sql(statement, kind, key, shard_of(key), state)

    def alarm_ends(self, key: str) -> int:
        """Waits until the row has no alarm, and returns its `n`."""
        wait_for(f"the alarm of {key} to be cleared", lambda: self.row(key).alarm is None)
        return self.row(key).n

    def alarms_pass(self, ms: int = 0) -> None:
        """Runs an alarm of shard 0 that is due after now and `ms`. Earlier ones have then had their chance."""
        key = self.key()
        self.owner.change(key, alarm=max(ms, now_ms()) + 50)
        assert self.alarm_ends(key) == 1

    @contextlib.contextmanager
    def files(self, *names: str) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for name in names:
                (self.folder / name).touch()
                stack.callback((self.folder / name).unlink)
            yield

    def holding(self, *names: str) -> contextlib.AbstractContextManager[None]:
        """Blocks with these tags, and alarms of these keys, wait meanwhile."""
        return self.files(*(f"hold-{name}" for name in names))

    @contextlib.contextmanager
    def busy(self, key: str) -> Iterator[None]:
        """A turn of that room waits meanwhile, so that others queue up."""
        with self.holding(tag := f"busy-{next(self.numbers)}"):
            pending = self.owner.send("open", key, steps=[["hold", tag]])
            self.owner.logs("begun", tag)
            yield
        assert answer(pending).status == 200

    def enqueue(self, key: str, *steps: Step, method: str = "run", **options: object) -> HTTPConnection:
        """Returns once a call of the spare waits for its room."""
        before = self.owner.metric("waiting_turns")
        pending = self.spare.begin_call(key, method, steps, **options)
        self.owner.reports("waiting_turns", before + 1)
        return pending

    @contextlib.contextmanager
    def writers_blocked(self) -> Iterator[None]:
        """What the test changes meanwhile becomes visible just as the writers go on."""
        for statement in self.database.BLOCK_WRITERS:
            self.sql(statement)
        try:
            yield
        finally:
            self.sql("COMMIT")
