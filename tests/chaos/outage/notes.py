"""What a host with objects appends to the journal of `make demo NAME=outage`. Its shards load at once."""

import asyncio
import json
import os
import time

import leasehold

TICK_S = 0.1


class Notes(leasehold.Handler[None]):
    def __init__(self, host: str) -> None:
        self.host, self.journal = host, os.open("journal", os.O_WRONLY | os.O_APPEND)

    def log(self, event: str, **fields: object) -> None:
        line = {"event": event, "at": time.monotonic(), "host": self.host, "pid": os.getpid()} | fields
        os.write(self.journal, json.dumps(line).encode() + b"\n")

    async def on_assigned(self, lease: leasehold.Lease) -> None:
        for event in ("assigned", "loaded"):
            self.log(event, shard=lease.shard, epoch=lease.epoch)

    async def on_revoked(self, lease: leasehold.Lease, state: None) -> None:
        self.log("revoked", shard=lease.shard, epoch=lease.epoch)

    async def on_lost(self, lease: leasehold.Lease, why: leasehold.Lost) -> None:
        self.log("lost", shard=lease.shard, epoch=lease.epoch, why=why)

    async def watch(self, shards: leasehold.Shards[None]) -> None:
        """Logs when this process settles, and each tick at which it admits calls."""
        settled = False
        while True:
            at = time.monotonic()
            if shards.held():
                self.log("admits", at=at)
            if shards.settled and not settled:
                settled = True
                self.log("settled")
            await asyncio.sleep(TICK_S)
