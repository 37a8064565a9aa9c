"""Callers that keep asking an address for keys."""

import collections
import contextlib
import itertools
import threading
from collections.abc import Iterator

from testbed.calls import BROKEN, connect
from testbed.waiting import PATIENCE, wait_for

CALLERS = 4
CALLS_PER_SECOND = 200


class Callers:
    """They never repeat a call. `outcomes` counts statuses and errors."""

    def __init__(self, address: str) -> None:
        self.address, self.stopped = address, threading.Event()
        self.answers: list[int | str] = []

    @property
    def outcomes(self) -> collections.Counter[int | str]:
        return collections.Counter(self.answers[:])

    def call(self, first: int) -> None:
        with contextlib.closing(connect(self.address)) as connection:
            for number in itertools.count(first, CALLERS):
                if self.stopped.wait(CALLERS / CALLS_PER_SECOND):
                    return
                try:
                    # A gateway may repeat any GET. It repeats a POST only if that cannot have run.
                    connection.request("POST", f"/keys/key-{number}")
                    response = connection.getresponse()
                    body = response.read()
                    self.answers.append(200 if response.status == 200 else f"{response.status} {body!r}")
                except BROKEN as error:
                    self.answers.append(repr(error))
                    connection.close()

    def make(self, calls: int) -> None:
        """Waits for so many more answers."""
        wanted = len(self.answers) + calls
        wait_for(f"{calls} calls", lambda: len(self.answers) >= wanted)


@contextlib.contextmanager
def calling(address: str) -> Iterator[Callers]:
    """Calls before, during and after the block. Every answer must be 200."""
    callers = Callers(address)
    threads = [threading.Thread(target=callers.call, args=(first,), daemon=True) for first in range(CALLERS)]
    for thread in threads:
        thread.start()
    try:
        callers.make(50)
        yield callers
        callers.make(50)
    finally:
        callers.stopped.set()
        for thread in threads:
            thread.join(PATIENCE)
    assert list(callers.outcomes) == [200], callers.outcomes
