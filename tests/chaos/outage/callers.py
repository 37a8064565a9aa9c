"""The callers of `make demo NAME=outage`. They go through the gateway, and repeat nothing."""

import contextlib
import http.client
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest

from testbed.calls import BROKEN, connect
from testbed.checks import Failed
from testbed.waiting import PATIENCE

PAUSE_S = 0.5
PAUSE_AFTER_FAILURE_S = 0.1
DEADLINE_S = 10
SWEEPERS = 4


@dataclass
class Call:
    shard: int
    began: float
    ended: float
    error: str | None


class Callers:
    """Keeps calling some shards, and calls all of them when asked."""

    def __init__(self, gateway: str, shard_count: int) -> None:
        self.gateway, self.stopped = gateway, threading.Event()
        self.calls: list[Call] = []
        self.threads: dict[int, threading.Thread] = {}
        self.keys: dict[int, str] = {}
        keys = map("key-{}".format, itertools.count())
        while len(self.keys) < shard_count:
            key = next(keys)
            self.keys[xxh3_64_intdigest(key.encode()) % shard_count] = key

    def connect(self) -> contextlib.closing[http.client.HTTPConnection]:
        return contextlib.closing(connect(self.gateway, timeout=2 * DEADLINE_S))

    def call(self, connection: http.client.HTTPConnection, shard: int) -> Call:
        """A POST without an idempotency key, so the gateway cannot hide a broken attempt."""
        began, headers = time.monotonic(), {"Leasehold-Key": self.keys[shard], "Leasehold-Timeout": f"{DEADLINE_S}s"}
        try:
            connection.request("POST", "/", headers=headers)
            response = connection.getresponse()
            body = response.read().decode().strip()
            error = None if response.status == 200 else f"{response.status} {body}"
        except BROKEN as broken:
            connection.close()
            error = repr(broken)
        self.calls.append(call := Call(shard, began, time.monotonic(), error))
        return call

    def follow(self, shards: set[int]) -> None:
        """Starts a caller for each of these shards."""

        def keep_calling(shard: int) -> None:
            pause = random.random() * PAUSE_S
            with self.connect() as connection:
                while not self.stopped.wait(pause):
                    pause = PAUSE_AFTER_FAILURE_S if self.call(connection, shard).error else PAUSE_S

        for shard in shards - self.threads.keys():
            self.threads[shard] = threading.Thread(target=keep_calling, args=[shard], daemon=True)
            self.threads[shard].start()

    def sweep(self, shards: set[int]) -> list[str]:
        """Calls each shard once, and returns the first few errors."""

        def first_error(part: list[int]) -> str | None:
            with self.connect() as connection:
                return next(filter(None, (self.call(connection, shard).error for shard in part)), None)

        parts = [sorted(shards)[start::SWEEPERS] for start in range(SWEEPERS)]
        with ThreadPoolExecutor(SWEEPERS) as pool:
            return list(filter(None, pool.map(first_error, parts)))

    def errors(self, shards: set[int], since: float) -> list[str]:
        failed = (it for it in self.calls if it.error and it.shard in shards and it.began >= since)
        return [f"shard {it.shard} after {it.began - since:.1f} s: {it.error}" for it in failed]

    def answered(self, shards: set[int], since: float) -> float | None:
        """By when each followed one of these shards had answered a call that began after `since`."""
        firsts = {it.shard: it.ended for it in reversed(self.calls) if it.began > since and not it.error}
        followed = shards & self.threads.keys()
        return max(firsts[shard] for shard in followed) if followed <= firsts.keys() else None

    def open_stream(self, connection: http.client.HTTPConnection, shard: int) -> http.client.HTTPResponse:
        connection.request("GET", "/events", headers={"Leasehold-Key": self.keys[shard]})
        response = connection.getresponse()
        if response.status != 200:
            raise Failed(f"the event stream of shard {shard} got {response.status}")
        return response

    def stop(self) -> None:
        """Waits for the calls under way, so that they count."""
        self.stopped.set()
        for thread in self.threads.values():
            thread.join(PATIENCE)
