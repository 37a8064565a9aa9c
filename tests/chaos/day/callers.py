"""The judges of `make demo NAME=day`: one caller for each shard, and an operator who keeps reading the status."""

import json
import random
import threading
import time
from dataclasses import dataclass, field

from testbed.calls import BROKEN, connect
from testbed.clusters.base import Cluster

POLL_PAUSE = 0.1
RETRY_PAUSE = 0.05
CALLS_PER_WRITE = 4
MOST_REDIRECTS = 20


@dataclass
class Call:
    """From the first attempt to the answer 200. The times are those of the wall clock, like history's."""

    shard: int
    began: float
    ended: float = 0.0
    address: str = ""
    errors: list[str] = field(default_factory=list)

    @property
    def took(self) -> float:
        return self.ended - self.began


class Caller(threading.Thread):
    """Likes and reads one post. It may follow 421. Every other answer but 200 is an error, and it asks any address again."""

    def __init__(self, addresses: list[str], shard: int, post: str, pause: float) -> None:
        super().__init__(daemon=True)
        self.addresses, self.shard, self.post, self.pause = addresses, shard, post, pause
        self.calls: list[Call] = []
        self.acknowledged = 0
        self.stale_reads = 0
        self.reads_only = False
        self.follows_redirects = True
        self.stopped = threading.Event()
        self.address = addresses[0]
        self.connection = connect(self.address)

    def run(self) -> None:
        self.stopped.wait(random.random() * self.pause)
        while not self.stopped.wait(self.pause):
            if len(self.calls) % CALLS_PER_WRITE == 0 and not self.reads_only:
                self.acknowledged += self.call("PUT", f"/likes/{self.post}/{self.acknowledged}") is not None
            elif (body := self.call("GET", f"/likes/{self.post}")) is not None:
                self.stale_reads += len(json.loads(body)) != self.acknowledged

    def call(self, method: str, path: str) -> bytes | None:
        """The body of the answer; `None` if the demo ends first."""
        call, redirects = Call(self.shard, time.time()), 0
        while not (call.errors and self.stopped.wait(RETRY_PAUSE)):
            try:
                self.connection.request(method, path)
                response = self.connection.getresponse()
                body, outcome = response.read(), str(response.status)
            except BROKEN as error:
                outcome = type(error).__name__
            if outcome == "200":
                call.ended, call.address = time.time(), self.address
                self.calls.append(call)
                return body
            if outcome == "421" and self.follows_redirects and redirects < MOST_REDIRECTS:
                redirects += 1
                self.turn_to(response.headers["Leasehold-Owner"].split()[1])
            else:
                redirects = 0
                call.errors.append(outcome)
                self.turn_to(random.choice(self.addresses))
        return None

    def turn_to(self, address: str) -> None:
        self.connection.close()
        self.address, self.connection = address, connect(address)


class Operator(threading.Thread):
    """Notes when the status said that not all shards are served."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self.cluster = cluster
        self.warned_at: list[float] = []
        self.served_at = 0.0
        self.stopped = threading.Event()

    def run(self) -> None:
        while not self.stopped.wait(POLL_PAUSE):
            try:
                sentence = json.loads(self.cluster.page("manager", "/v1/status"))["reason"]
            except BROKEN:
                continue  # The manager is down. That counts as neither.
            if sentence.startswith(f"All {self.cluster.shards} shards are served"):
                self.served_at = time.time()
            else:
                self.warned_at.append(time.time())
