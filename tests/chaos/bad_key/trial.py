"""One cluster of rooms on a PostgreSQL of its own, and the three ways to edit a room."""

import contextlib
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from websockets.exceptions import ConnectionClosed, InvalidHandshake
from websockets.sync.client import connect

from testbed.clusters.units import SHARDS, LocalUnits
from testbed.rows import Judge
from testbed.stores.postgres import PostgresServer
from testbed.unsteady import in_background
from testbed.waiting import poll, wait_for
from testbed.workloads.bad_key import POLL_S, TIMEOUT_S, Rooms, application, ask

WAYS = ("method", "open", "socket")
STORED = "stored"
# What a caller gets while its way is held.
REFUSALS = {"method": "429 OVERLOADED", "open": "429 OVERLOADED", "socket": "close 1013"}
BLOCKED = "the application is blocked"
STRUCK = "the work of a key has stopped this process"
KILLED = "the application is hung, and is killed"
HEAP_IS_FULL = "JavaScript heap out of memory"

KEYS = 1000
CALLERS = 8
# A caller pauses for so long before it tries again.
RETRY_S = 1
HELD_WITHIN_S = 150
SHORT_KEYS = 100
SHORT_SHARDS = 64


def edit_at(address: str, way: str, key: str, text: str) -> str:
    """Tries an edit once, and says how that has ended."""
    if way == "socket":
        return edit_by_socket(address, key, text)

    answer = ask(address, f"POST /rooms/{key}/{way}/{text}")
    if not answer:
        return "no answer"
    if answer.status == 429:
        return f"429 {answer.error[1]}"
    return STORED if answer.status == 200 else str(answer.status)


def edit_by_socket(address: str, key: str, text: str) -> str:
    try:
        with connect(f"ws://{address}/rooms/{key}/socket", proxy=None, open_timeout=TIMEOUT_S, close_timeout=1) as socket:
            socket.send(text)
            socket.recv(TIMEOUT_S)
    except ConnectionClosed as closed:
        return f"close {closed.rcvd.code}" if closed.rcvd else "no answer"
    except (OSError, InvalidHandshake):
        return "no answer"
    return STORED


class Trial(Rooms):
    """A short trial has fewer keys and shards, and judges no time."""

    def __init__(self, folder: str, binaries: Path, language: str, judge: Judge, is_short: bool) -> None:
        units = LocalUnits(folder, "", "rooms", SHORT_SHARDS if is_short else SHARDS)
        units.bin = binaries
        super().__init__(units, application(language, binaries))
        self.language = language
        self.judge = judge
        self.is_short = is_short
        self.keys = [f"room-{number}" for number in range(SHORT_KEYS if is_short else KEYS)]

        self.server = PostgresServer(units, "fsync=off")
        units.store = self.server.url
        if not is_short:
            self.variables["LEASEHOLD__REBALANCE__SETTLE"] = None

    def start(self, count: int) -> None:
        self.server.start()
        super().start(count)

    def edit(self, way: str, key: str, text: str) -> str:
        return edit_at(self.any_address(), way, key, text)

    def store(self, way: str, key: str, text: str) -> None:
        wait_for(f"the edit {text} of {key} by {way}", lambda: self.edit(way, key, text) == STORED, POLL_S)

    def is_refused(self, way: str, key: str) -> bool:
        """Whether a harmless edit gets the refusal of held work, after any other failures."""

        def outcome() -> str | None:
            ending = self.edit(way, key, "refused")
            return ending if ending in (STORED, REFUSALS[way]) else None

        return poll(outcome, POLL_S) == REFUSALS[way]

    def store_everywhere(self, text: str) -> None:
        with ThreadPoolExecutor(CALLERS) as callers:
            list(callers.map(lambda key: self.store("open", key, text), self.keys))

    def keys_without(self, *texts: str) -> list[str]:
        """The keys whose row lacks one of these edits."""
        rows = json.loads(self.units.sql("SELECT json_object_agg(key, state) FROM leasehold_objects.objects"))
        return [key for key in self.keys if not set(texts) <= set(rows.get(key, ()))]

    @contextlib.contextmanager
    def repeating(self, way: str, key: str, text: str) -> Iterator[None]:
        """A caller sends this edit again and again during the block."""

        def repeat(ended: threading.Event) -> None:
            while not ended.is_set():
                self.edit(way, key, text)
                ended.wait(RETRY_S)

        with in_background(repeat):
            yield

    def await_hold(self, key: str) -> None:
        wait_for(f"a hold of {key}", lambda: key in self.stored_holds(), POLL_S, HELD_WITHIN_S)

    def await_shown_hold(self) -> dict[str, str]:
        return wait_for("status to name a held key", self.shown_holds, POLL_S)

    def await_units(self) -> None:
        self.units.await_start(*self.units.running())
