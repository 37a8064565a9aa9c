"""The callers of `make demo NAME=tables`. They repeat nothing."""

import random
import threading
import time
from typing import NamedTuple, Self

from chaos.tables.cluster import Service
from testbed.calls import BROKEN, call
from testbed.checks import expect
from testbed.waiting import PATIENCE


class Call(NamedTuple):
    ended: float
    # 0 if there was no answer.
    status: int
    text: str


class Callers:
    """They call random objects of one kind during a `with` block. Each pauses after a call."""

    def __init__(self, service: Service, kind: str, keys: int, count: int = 4, pause: float = 0.04) -> None:
        self.service = service
        self.kind = kind
        self.keys = keys
        self.pause = pause
        self.calls: list[Call] = []
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.keep_calling, daemon=True) for _ in range(count)]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Waits for the calls under way, so that they count."""
        self.stopped.set()
        for thread in self.threads:
            thread.join(PATIENCE)
            expect(not thread.is_alive(), "a caller hangs")

    def keep_calling(self) -> None:
        while not self.stopped.wait(self.pause):
            unit = random.choice(self.service.in_rotation)
            try:
                status, _, text = call(unit.public, f"POST /{self.kind}/k{random.randrange(self.keys)}")
            except BROKEN as error:
                status, text = 0, repr(error)
            self.calls.append(Call(time.monotonic(), status, text))

    def failures(self) -> list[Call]:
        return [it for it in self.calls if it.status != 200]

    def successes(self, since: float = 0) -> int:
        return sum(it.status == 200 and it.ended > since for it in self.calls)

    def rate(self, since: float) -> float:
        """The successes a second."""
        return self.successes(since) / (time.monotonic() - since)
