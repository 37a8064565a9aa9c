"""The callers of `make demo NAME=up`. Each write has an idempotency key. They retry only what HAProxy could not deliver."""

import json
import math
import random
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from websockets.exceptions import WebSocketException
from websockets.sync.client import connect

from testbed.calls import BROKEN, call
from testbed.checks import expect
from testbed.waiting import PATIENCE, poll

# The item that customers buy, and how many there are at first.
TEA, FIRST_STOCK = "tea", 1_000_000
PAUSE_S, RETRY_PAUSE_S, RETRY_FOR_S = 1.0, 0.1, 10


@dataclass
class Call:
    """`key` is the object that the shop must reach to answer."""

    key: str
    request: str
    body: object = None
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    began: float = field(default_factory=time.monotonic)
    ended: float = math.inf
    # Where the last attempt went, and what it brought.
    unit: str | None = None
    status: int = 0
    text: str = ""

    @property
    def succeeded(self) -> bool:
        return 200 <= self.status < 300

    @property
    def failed(self) -> bool:
        return self.ended < math.inf and not self.succeeded

    def attempt(self, address: str) -> bool:
        """Returns whether a unit may have got it."""
        try:
            self.status, headers, self.text = call(address, self.request, self.body, Idempotency_Key=self.id)
        except BROKEN as error:
            self.unit, self.status, self.text = None, 0, repr(error)
            return True
        self.unit = headers["Unit"]
        return "Undelivered" not in headers

    def __str__(self) -> str:
        return f"{self.request} at {self.unit} after {self.ended - self.began:.1f} s: {self.status} {self.text[:300]}"


class Callers:
    def __init__(self, address: str) -> None:
        self.address, self.stopped = address, threading.Event()
        self.calls: list[Call] = []
        self.threads: list[threading.Thread] = []
        # How often each socket has been answered, and why any has ended.
        self.answers: dict[str, int] = {}
        self.broken_sockets: list[str] = []

    def call(self, key: str, request: str, body: object = None) -> Call:
        self.calls.append(made := Call(key, request, body))
        poll(lambda: made.attempt(self.address), RETRY_PAUSE_S, RETRY_FOR_S)
        made.ended = time.monotonic()
        return made

    def begin(self, work: Callable[..., object], *arguments: object) -> None:
        thread = threading.Thread(target=work, args=arguments, daemon=True)
        thread.start()
        self.threads.append(thread)

    def repeat(self, work: Callable[[str], object], keys: Iterable[str]) -> None:
        """Does the work for each key, with a pause, until the callers stop."""

        def keep_on(key: str) -> None:
            pause = random.random() * PAUSE_S
            while not self.stopped.wait(pause):
                work(key)
                pause = PAUSE_S

        for key in keys:
            self.begin(keep_on, key)

    def supply(self, item: str) -> None:
        """Adds one to the stock. It does not wait, so a call that hangs hides no recovery."""
        self.begin(self.call, item, f"POST /stock/{item}", {"count": 1})

    def look(self, item: str) -> Call:
        return self.call(item, f"GET /owned/{item}/stock")

    def shop(self, user: str) -> None:
        """Puts tea into the cart if that is empty, and otherwise buys it."""
        if not (cart := self.call(user, f"GET /carts/{user}")).succeeded:
            return
        if json.loads(cart.text):
            self.call(user, f"POST /carts/{user}/checkout")
        else:
            self.call(TEA, f"POST /carts/{user}/items", {"item": TEA, "count": 1})

    def listen(self, item: str) -> None:
        """Keeps one WebSocket to the item's owner, and asks on it for the stock."""

        def keep_asking() -> None:
            try:
                with connect(f"ws://{self.address}/owned/{item}/stock", proxy=None) as socket:
                    while not self.stopped.wait(PAUSE_S):
                        socket.send("?")
                        socket.recv(RETRY_FOR_S)
                        self.answers[item] += 1
            except (OSError, WebSocketException) as error:
                self.broken_sockets.append(f"{item}: {error!r}")

        self.answers[item] = 0
        self.begin(keep_asking)

    def served_again(self, keys: Iterable[str], since: float) -> float:
        """By when each key had answered a call that began after `since`; infinity if one has not."""
        later = [it for it in self.calls if it.began > since and it.succeeded]
        return max(min((it.ended for it in later if it.key == key), default=math.inf) for key in keys)

    def stop(self) -> None:
        """Waits for the calls under way, so that they count."""
        self.stopped.set()
        for thread in self.threads:  # It also meets those that are added meanwhile.
            thread.join(PATIENCE)
            expect(not thread.is_alive(), "a caller hangs")
