"""The clients of the rooms. Each keeps a socket to its room, through any unit, and notes what it hears."""

import asyncio
import contextlib
import json
import random
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, InvalidHandshake

from testbed.workloads.live_rooms import Entry, Instance

# An editor gives up a socket that is silent for so long, and any client a handshake.
SILENCE_S = 3
# A client pauses for a time in this range before it connects, and an editor between its bursts of edits.
PAUSE_S = (0.2, 1.0)
BURST = 3
# The chance that an editor closes its socket after a pause, with edits under way.
LEAVES = 0.02
POLL_S = 0.1


@dataclass
class Room:
    """What the clients of one key have heard. The clients' thread adds to the sets, so copy one before a loop."""

    key: str
    shard: int
    entries: set[tuple[int, Entry]] = field(default_factory=set)
    instances: set[Instance] = field(default_factory=set)
    # The code of each close by the server. It is `None` if the socket broke.
    closes: list[int | None] = field(default_factory=list)
    out_of_order: list[str] = field(default_factory=list)
    # While this is set, its editors send nothing.
    is_quiet: bool = False

    @property
    def latest(self) -> Instance:
        return max(self.instances.copy(), key=lambda it: it.began_ms)


class Listener:
    """Never gives up a socket. So it hears whatever a former owner still sends."""

    def __init__(self, room: Room, name: str, addresses: Callable[[], list[str]], draw: random.Random) -> None:
        self.room = room
        self.name = f"{room.key}/{name}"
        self.addresses = addresses
        self.draw = draw
        # The room's log as this client sees it, and the instance on its socket once that has sent something.
        self.view: list[Entry] = []
        self.instance: Instance | None = None

    async def run(self) -> None:
        while True:
            await asyncio.sleep(self.draw.uniform(*PAUSE_S))
            url = f"ws://{self.draw.choice(self.addresses())}/rooms/{self.room.key}"
            options = {"open_timeout": SILENCE_S, "close_timeout": 0.1, "ping_interval": None, "max_size": None}
            try:
                socket = await connect(url, proxy=None, compression=None, **options)
            except (OSError, InvalidHandshake):  # The unit is down, or finds no owner.
                continue

            async with socket:
                try:
                    await self.converse(socket)
                except ConnectionClosed as closed:
                    # A send can find the socket closed while messages still wait to be read.
                    with contextlib.suppress(ConnectionClosed):
                        await self.listen(socket)
                    self.room.closes.append(closed.rcvd.code if closed.rcvd else None)
            self.instance = None

    async def converse(self, socket: ClientConnection) -> None:
        await self.listen(socket)

    async def listen(self, socket: ClientConnection) -> None:
        while True:
            self.hear(await socket.recv())

    def hear(self, message: str | bytes) -> None:
        news = json.loads(message)
        instance = Instance.parse(news["instance"])
        entries = [Entry(it["edit"], Instance.parse(it["instance"])) for it in news["entries"]]
        self.room.entries.update(enumerate(entries, news["after"] + 1))
        self.room.instances.add(instance)

        known = self.view if self.instance else []
        if news["after"] != len(known) or self.instance not in (None, instance):
            self.room.out_of_order.append(f"{self.name} had {len(known)} entries of {self.instance}, and got {news}")
        self.view = known + entries
        self.instance = instance


class Editor(Listener):
    """Sends each edit on every new socket, until it has heard it once. An edit that is lost after that stays lost."""

    def __init__(self, room: Room, name: str, addresses: Callable[[], list[str]], draw: random.Random) -> None:
        super().__init__(room, name, addresses, draw)
        self.edits: list[str] = []
        self.unheard: list[str] = []
        self.is_editing = True
        self.heard_at = 0.0

    async def converse(self, socket: ClientConnection) -> None:
        sent: set[str] = set()
        self.heard_at = time.monotonic()
        while time.monotonic() - self.heard_at < SILENCE_S:
            # It does not wait for the first message, so some edits arrive while the instance loads.
            if not self.room.is_quiet:
                self.edit()
                for edit in self.unheard:
                    if edit not in sent:
                        await socket.send(json.dumps(edit))
                        sent.add(edit)

            if self.is_editing and self.draw.random() < LEAVES:
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.draw.uniform(*PAUSE_S)):
                    await self.listen(socket)

    def edit(self) -> None:
        if not self.is_editing:
            return
        for _ in range(self.draw.randint(1, BURST)):
            edit = f"{self.name}/{len(self.edits)}"
            self.unheard.append(edit)
            self.edits.append(edit)

    def hear(self, message: str | bytes) -> None:
        known = len(self.view) if self.instance else 0
        super().hear(message)

        self.heard_at = time.monotonic()
        new = {entry.edit for entry in self.view[known:]}
        self.unheard = [edit for edit in self.unheard if edit not in new]


def run_clients(clients: list[Listener], ended: threading.Event) -> None:
    async def run_until_ended() -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(it.run()) for it in clients]
            while not ended.is_set():
                await asyncio.sleep(POLL_S)
            for task in tasks:
                task.cancel()

    asyncio.run(run_until_ended())
