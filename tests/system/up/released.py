"""Restores the stores that a release left, and runs its service on them. Its files are in tests/compat."""

import base64
import gzip
import hmac
import json
import re
import runpy
import time
from pathlib import Path
from typing import Any

import leasehold

from testbed import calls, commands
from testbed.clusters.units import LocalUnits
from testbed.paths import PYTHON, ROOT
from testbed.ports import free_port, unused_address
from testbed.processes import Child
from testbed.stores.postgres import PROGRAMS
from testbed.waiting import PATIENCE, wait_for

COMPAT = ROOT / "tests/compat"
# It does not close the file, so that the product finds the WAL.
SQLITE = """import json, os, sqlite3, sys
database = sqlite3.connect(sys.argv[1], 30, isolation_level=None)
print(json.dumps(database.execute(sys.argv[2]).fetchall()), flush=True)
os._exit(0)"""


def exactly(value: object) -> str:
    """Tells 1 from 1.0 and from true. Bytes become {"hex": …}."""
    return json.dumps(value, sort_keys=True, default=lambda it: {"hex": it.hex()})


def with_bytes(value: Any) -> Any:
    return json.loads(json.dumps(value), object_hook=lambda it: bytes.fromhex(it["hex"]) if "hex" in it else it)


class Released(LocalUnits):
    """A stored cluster: under `up` if there is a `postgres` URL, and else under `dev`."""

    release: Path
    # The program that declares what the stores name.
    service: Path
    kind_names: tuple[str, ...]
    # The secrets that its user was given.
    given: dict[str, Any]
    # If not, it shares only the objects of the folder that `dev` kept.
    owns_folder = True

    def __init__(self, folder: str, postgres: str | None, cluster: dict[str, Any]) -> None:
        super().__init__(folder, postgres or f"sqlite:{folder}/kept/objects.db", cluster["name"], cluster["shard_count"])
        self.is_up, self.cluster = bool(postgres), cluster
        self.program = runpy.run_path(str(self.service))
        self.kinds = dict(zip(self.kind_names, self.program["KINDS"], strict=True))
        reserved, self.manager_grpc = unused_address()
        self.resources.enter_context(reserved)

    def environment(self) -> dict[str, str]:
        return super().environment() | {"XDG_RUNTIME_DIR": str(self.folder)}

    def moved(self, address: str) -> str:
        """The address that a killed process gets in place of its own. Nobody listens there."""
        return self.manager_grpc

    def unpack(self, name: str, age_ms: int, *expiring: str) -> None:
        """What expires is made as young as it was."""
        if self.is_up:
            dump = gzip.decompress((self.release / f"{name}.sql.gz").read_bytes()).decode()
            dump = re.sub(r"127\.43\.0\.\d:\d+", lambda it: self.moved(it[0]), dump)
            commands.run(PROGRAMS / "psql", "--set=ON_ERROR_STOP=1", self.store, stdin=dump)
            self.sql(f"UPDATE leasehold.managers SET http_port = {self.manager_grpc.partition(':')[2]}")
        else:
            (kept := self.folder / "kept").mkdir()
            commands.run("tar", "-xf", self.release / f"{name}.tar.xz", "-C", kept)
            commands.run(PYTHON, "-c", SQLITE, kept / "manager.db", f"UPDATE executors SET address = '{self.manager_grpc}'")
        age = f"interval '{age_ms // 1000} s'" if self.is_up else age_ms
        for table in expiring:
            self.rows(f"UPDATE {table} SET expires_at = expires_at + {age} RETURNING 1")

    def rows(self, statement: str) -> list[list[Any]]:
        if not self.is_up:
            return json.loads(commands.run(PYTHON, "-c", SQLITE, self.store.removeprefix("sqlite:"), statement))
        text = self.sql(f"SET search_path = leasehold_objects; WITH it AS ({statement}) SELECT json_agg(it) FROM it")
        return [list(row.values()) for row in json.loads(text.strip() or "[]")]

    def start(self, service: Path | None = None) -> None:
        words = ("--key", "path:/rooms/{key}", "--", PYTHON, service or self.service, self.cluster["service"])
        if self.is_up:
            unit = self.up("unit", *words).await_ready()
            self.manager_grpc, self.public = unit.address("manager_grpc"), unit.public
            return
        self.manager_grpc, self.public = f"127.0.0.1:{free_port()}", f"127.0.0.1:{(port := free_port())}"
        settings = (f"cluster.name={self.name}", f"listen.grpc={self.manager_grpc}", "listen.http=127.0.0.1:0")
        place = ("--keep", self.folder / "kept") if self.owns_folder else ("--store", self.store)
        flags = ("--copies", 1, "--shards", self.shards, "--port", port, *(f"--set={it}" for it in settings), *place)
        dev = Child(self, "dev", [self.bin / "shard-manager", "dev", *flags, *words])
        wait_for("the banner", lambda: dev.must_run() or "Ctrl-C" in dev.log.read_text())

    def command_flags(self) -> list[str]:
        return [] if self.is_up else ["--manager", self.manager_grpc]

    def token(self, name: str) -> str:
        return hmac.new(self.given["up"].encode(), f"{self.name} {name}".encode(), "sha256").hexdigest()

    def worker(self) -> leasehold.Worker:
        """It has only the files that its user was given then."""
        files = {"secret_file": self.given["calls"]} | ({"join_token_file": self.token("join")} if self.is_up else {})
        for name, text in files.items():
            (self.folder / name).touch(0o600)
            (self.folder / name).write_text(text)
        options: dict[str, Any] = {name: self.folder / name for name in files}
        return leasehold.connect(self.manager_grpc, kinds=list(self.kinds.values()), cluster=self.name, **options)

    async def edit(self, key: str, *steps: object, kind: str = "room", method: str = "edit", once: str | None = None) -> Any:
        """The outcome, as the step that causes it."""
        try:
            result = await self.kinds[kind].at(key).call(method, list(steps), idempotency_key=once, timeout=PATIENCE)
        except leasehold.Rejected as error:
            return ["reject", error.code, error.message]
        except leasehold.MethodError as error:
            return ["raise", error.message]
        return ["return", result]

    def shown(self, key: str, kind: str = "room") -> Any:
        return self.report("objects", "show", kind, key, "--limit", 100)


class ReleasedCalls(Released):
    """One of the two clusters of a release's calls.json."""

    service, kind_names = COMPAT / "23515d3/rooms.py", ("room", "Hall_v1.x-y", "inbox")

    def __init__(self, commit: str, folder: str, postgres: str | None, number: int) -> None:
        self.release = COMPAT / commit
        text = (self.release / "calls.json").read_text()
        super().__init__(folder, postgres, json.loads(text)["clusters"][number])
        self.owns_folder, self.backend = number == 0, "postgres" if postgres else "sqlite"
        self.stored = json.loads(text.replace("NAMESPACE", self.name))
        self.given = self.stored["given"][f"{self.backend} {self.name}"]

    def restore(self) -> None:
        self.unpack(f"{self.backend}-calls", int(time.time() * 1000) - self.stored["began_ms"], "outcomes", "crash_marks")

    def repeat_posted_call(self) -> str:
        """Sends a call whose id has an outcome, as a process of the release would."""
        args = json.dumps([[["state", {"value": "second"}], ["return", "second"]]])
        call = {"method": "edit", "args": args, "idempotency_key": None, "is_repeat": True, "holds": False, "trace": None}
        request = {"id": "c0ffee00" * 4, "expires": int(time.time() + 3600) * 1000, "within_ms": 30000}
        body = json.dumps(request | {"kind": "room", "key": "posted", "wants": {"call": call}}).encode()
        proof = base64.urlsafe_b64encode(hmac.digest(self.given["calls"].strip().encode(), body, "sha256")).rstrip(b"=")
        owner = calls.connect(next(it["address"] for it in self.report("executors") if it["owned"]))
        headers = {"Content-Type": "application/x-leasehold", "Leasehold-Proof": proof.decode()}
        owner.request("POST", "/.well-known/leasehold-call", body, headers)
        return json.dumps(calls.answer(owner).value["with"]["Ok"])
