"""One board of board_kinds.py with its clients, as the test drives it. Each client records its visit for the judge."""

import contextlib
import itertools
import json
import random
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

from websockets.exceptions import ConnectionClosed, InvalidHandshake
from websockets.sync.client import ClientConnection, connect

from chaos.live.trial import POLL_S, Trial
from testbed import calls
from testbed.checks import Failed
from testbed.stores.sql import Postgres
from testbed.waiting import PATIENCE, wait_for
from testbed.workloads.live_boards import View, Visit

STORED = """SELECT value #>> '{}' FROM entries WHERE kind = $1 AND key = $2
    UNION SELECT json_array_elements_text(state -> 'values') FROM objects WHERE kind = $1 AND key = $2"""


class Board:
    """It has two members, an editor and a reader. Other clients come and go."""

    def __init__(self, trial: Trial, kind: str, key: str, draw: random.Random) -> None:
        self.trial = trial
        self.kind = kind
        self.key = key
        self.draw = draw
        self.database = Postgres(trial.server.url)
        self.numbers = itertools.count(1)
        # The values that a turn's caller or an editor was told are stored, apart from those that `load` does not read.
        self.acknowledged: set[str] = set()
        self.clients: list[Client] = []
        self.members: list[Client] = []
        # Whether the members have had to connect again since the board has settled.
        self.was_disturbed = False

    @property
    def editor(self) -> "Client":
        return self.members[0]

    @property
    def reader(self) -> "Client":
        return self.members[1]

    def new(self, name: str, *flags: str) -> str:
        """A value of the part `name`, or a user."""
        return ".".join([name, str(next(self.numbers)), *flags])

    def stored(self) -> frozenset[str]:
        return frozenset(value for (value,) in self.database.sql(STORED, self.kind, self.key))

    def connect(self, user: str, **query: str) -> "Client":
        def attempt() -> ClientConnection | None:
            address = self.draw.choice(self.trial.addresses)
            url = f"ws://{address}/rooms/{self.key}/{self.kind}?{urlencode({'user': user, **query})}"
            options = {"open_timeout": PATIENCE, "ping_interval": None, "max_queue": None}
            try:
                return connect(url, proxy=None, compression=None, **options)
            except (OSError, InvalidHandshake):  # The unit finds no owner.
                return None

        acknowledged = frozenset(self.acknowledged)
        socket = wait_for(f"a socket to {self.key}", attempt, POLL_S)
        self.clients.append(Client(self, user, socket, acknowledged))
        return self.clients[-1]

    def join(self, name: str, *flags: str) -> "Client":
        """Connects until a snapshot arrives."""

        def attempt() -> Client | None:
            client = self.connect(self.new(name, *flags))
            return client if client.listen_until(lambda: client.visit.snapshot) else None

        return wait_for(f"a snapshot of {self.key}", attempt, POLL_S)

    def is_undisturbed(self) -> bool:
        self.gather()
        return not self.was_disturbed

    def gather(self) -> None:
        """Pings the members, and connects them again unless both get an answer."""
        answers = [it.ping() for it in self.members]
        if answers and all(answers):
            return

        for member in self.members:
            member.leave()
        self.members = [self.join("editor"), self.join("reader")]
        self.was_disturbed = True

    def settle(self) -> None:
        """Shows the board to a newcomer, and leaves only the members connected."""
        self.join("newcomer")
        self.gather()
        for client in self.clients:
            if client not in self.members:
                client.leave()
        self.was_disturbed = False

    def present(self) -> list[str]:
        """The users who are connected, also those whose `connect` still runs."""
        self.gather()
        return self.editor.present or []

    def edit(self, *values: str) -> None:
        self.editor.send(*values)
        self.await_edits(*values)

    def await_edits(self, *values: str) -> None:
        """Waits until the editor has heard what it has sent. After a close, it sends again what its snapshot lacks."""

        def attempt() -> bool:
            if self.editor.listen_until(lambda: self.editor.known.issuperset(values)):
                return True
            self.gather()
            self.editor.send(*(it for it in values if it not in self.editor.known))
            return False

        wait_for(f"the edits of {self.key}", attempt)
        self.acknowledged.update(values)

    def add_in_a_turn(self, value: str) -> None:
        def attempt() -> bool:
            request = f"POST /values/{self.kind}/{self.key}/{value}"
            try:
                return calls.answer(calls.send(self.draw.choice(self.trial.addresses), request)).status == 200
            except calls.BROKEN:
                return False

        wait_for(f"a turn that adds {value} to {self.key}", attempt, POLL_S)
        if not value.startswith("audit."):
            self.acknowledged.add(value)

    def close(self) -> None:
        for client in self.clients:
            client.leave()
        self.database.close()


class Client:
    """One socket. It reads only while the test waits for it."""

    def __init__(self, board: Board, user: str, socket: ClientConnection, acknowledged: frozenset[str]) -> None:
        self.board = board
        self.user = user
        self.socket = socket
        self.acknowledged_at_first = acknowledged
        self.visit = Visit(f"{user} of {board.key}")
        self.known: set[str] = set()
        self.present: list[str] | None = None

    def send(self, *messages: str) -> None:
        # The next read finds the close, behind the messages that still wait.
        with contextlib.suppress(ConnectionClosed):
            for message in messages:
                self.socket.send(message)

    def listen_until(self, is_done: Callable[[], object]) -> bool:
        """Returns `False` if the socket has closed first."""
        deadline = time.monotonic() + PATIENCE
        while not is_done():
            try:
                message = self.socket.recv(deadline - time.monotonic())
            except TimeoutError:
                self.visit.is_deaf = True
                raise Failed(f"{self.visit.user} has waited in vain") from None
            except ConnectionClosed as closed:
                self.note_close(closed)
                return False
            self.hear(json.loads(message))
        return True

    def hear(self, message: dict[str, Any]) -> None:
        self.visit.messages.append(message)
        if "snapshot" in message:
            self.known.update(message["snapshot"])
            self.visit.snapshot = View(self.acknowledged_at_first, frozenset(message["snapshot"]), self.board.stored())
        elif "added" in message:
            self.known.add(message["added"])
        elif "present" in message:
            self.present = message["present"]

    def note_close(self, closed: ConnectionClosed) -> None:
        if self.visit.last:
            return
        self.visit.last = View(frozenset(), frozenset(self.known), self.board.stored())
        if closed.rcvd and closed.rcvd_then_sent is not False:
            self.visit.code = closed.rcvd.code

    def ping(self) -> bool:
        """Returns whether it was answered, and `False` if the socket has closed."""
        acknowledged = frozenset(self.board.acknowledged)
        self.present = None
        self.send("ping")
        if not self.listen_until(lambda: self.present is not None):
            return False

        self.visit.answers.append(View(acknowledged, frozenset(self.known), self.board.stored()))
        return True

    def await_close(self) -> int | None:
        self.listen_until(lambda: False)
        return self.visit.code

    def leave(self) -> None:
        self.socket.close()
        self.await_close()
