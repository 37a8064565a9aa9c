"""Callers and WebSocket clients in their thousands. Each crowd is one Node.js process, which counts what happens to it."""

import json
import resource
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from testbed.paths import NODE
from testbed.processes import Child, Group

PROGRAM = Path(__file__).resolve().with_suffix(".mjs")
# What is counted besides the status of each answer. crowds.mjs says when.
SERVED, GAVE_UP, ENTERED, LEFT = "200", "gave up", "entered", "left"


def allow_many_sockets() -> None:
    """For the processes that start from now on."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


class Crowd(Child):
    """Its members go to any of the addresses. A `{}` in the path stands for a number below `keys`.

    At the end of a `with` block, all leave at once.
    """

    def __init__(self, group: Group, kind: str, count: int, addresses: Sequence[str], path: str, keys: int = 1) -> None:
        plan = {"kind": kind, "count": count, "addresses": addresses, "path": path, "keys": keys}
        super().__init__(group, kind, [NODE, PROGRAM, json.dumps(plan)])

    def counts(self, last_s: float = float("inf")) -> Counter[str]:
        """What has happened in the last so many seconds."""
        self.must_run()
        since, total = time.time() - last_s, Counter[str]()
        for line in map(json.loads, self.log.read_text().split("\n")[:-1]):
            if line["at"] > since:
                total.update(line["counts"])
        return total

    def present(self) -> int:
        """How many clients are in their rooms."""
        counts = self.counts()
        return counts[ENTERED] - counts[LEFT]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
