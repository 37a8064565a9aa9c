"""Prints the microseconds that entering and leaving a loaded shard take, beside an empty `async with`."""

import asyncio
import json
import statistics
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from leasehold import Handler, Lease, Lost
from leasehold.testkit import TestShards

SHARDS = 64
ROUNDS = 31
KEYS = [f"tenant-{number}" for number in range(10_000)]


class Stateless(Handler[None]):
    async def on_assigned(self, lease: Lease) -> None:
        pass

    async def on_lost(self, lease: Lease, why: Lost) -> None:
        pass


class Empty:
    def __init__(self, key: str) -> None:
        pass

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        pass


async def microseconds(enter: Callable[[str], AbstractAsyncContextManager[object]]) -> float:
    began = time.perf_counter()
    for key in KEYS:
        async with enter(key):
            pass
    return (time.perf_counter() - began) / len(KEYS) * 1e6


async def main() -> None:
    # The testkit replaces only the holder, which `enter` does not talk to.
    async with TestShards(Stateless(), SHARDS) as test:
        for shard in range(SHARDS):
            await test.assign(shard)
        rounds = [(await microseconds(test.shards.enter), await microseconds(Empty)) for _ in range(ROUNDS)]
    enter_times, empty_times = zip(*rounds, strict=True)
    value = round(statistics.median(enter_times), 3)
    baseline = round(statistics.median(empty_times), 3)
    print(json.dumps({"value": value, "baseline": baseline}))


if __name__ == "__main__":
    asyncio.run(main())
