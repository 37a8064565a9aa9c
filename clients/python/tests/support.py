"""A handler that records its callbacks, and a holder whose lines a test writes."""

import asyncio
import json
import tempfile
from contextlib import asynccontextmanager

import leasehold
import pytest

PATIENCE_S = 30
MAX_LINE_BYTES = 4 * 2**20
GREETING = {"type": "hello", "version": 1, "release": "0.2.0", "holder": "first", "grace_ms": 60_000}


async def until(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not (result := condition()):
            await asyncio.sleep(0.001)
    return result


async def forever(*_):
    await asyncio.Future()


async def refusal(shards, shard=0, patience=0):
    with pytest.raises(leasehold.NotMine) as raised:
        async with shards.enter_shard(shard, patience):
            pass
    return raised.value


class Recorder(leasehold.Handler):
    """`loading` and `flushing` are awaited within the callbacks."""

    def __init__(self, loading=None, flushing=None):
        self.events, self.leases = [], {}
        self.loading, self.flushing = loading, flushing

    async def on_assigned(self, lease):
        self.events.append(("assigned", lease.shard, lease.epoch))
        self.leases[lease.shard] = lease
        if self.loading:
            await self.loading(lease)
        return [lease.epoch]

    async def on_revoked(self, lease, state):
        self.events.append(("revoked", lease.shard, state))
        if self.flushing:
            await self.flushing(lease)

    async def on_lost(self, lease, why):
        self.events.append(("lost", lease.shard, why))


class ScriptedHolder:
    """Greets, and answers the first claim with `ready` and `left` on request. The test says the rest."""

    def __init__(self, socket, objects=None):
        """`objects` is another scripted holder, which takes the second connections."""
        self.socket, self.objects, self.name = socket, objects, "first"
        self.greetings = []
        self.lines, self.writers, self.connections = [], [], []
        self.answers = 0
        self.lets_go = False

    async def serve(self, reader, writer):
        self.connections.append(writer)
        try:
            async for line in reader:
                message = json.loads(line)
                if message["type"] == "hello":
                    side = self.objects if "channel" in message else self
                    side.writers.append(writer)
                side.read(message)
        except ConnectionError:
            pass  # The client aborts its connections.
        finally:
            writer.close()

    def read(self, line):
        self.lines.append(line)
        if line["type"] == "hello":
            greeting = GREETING | {"holder": self.name}
            self.send(self.greetings.pop(0) if self.greetings else greeting)
        elif line["type"] == "claim" and not self.answers:
            self.say()
        elif line.get("leave") and self.lets_go:
            self.say(left=True)

    def send(self, message):
        self.writers[-1].write(json.dumps(message).encode() + b"\n")

    def sent(self, kind):
        return [line for line in self.lines if line["type"] == kind]

    def say(self, **fields):
        self.answers += 1
        answer = {"type": "shards", "answer": self.answers, "to": self.sent("claim")[-1]["line"], "valid_ms": 600_000}
        self.send(answer | {"member": "m", "shard_count": 16, "writer": "w", "ready": True} | fields)

    async def claim(self, **fields):
        """Waits for a claim that has seen the last answer, and has these fields. `None` stands for an absent one."""

        def latest():
            claim = self.sent("claim")[-1]
            return all(claim.get(name) == value for name, value in ({"seen": self.answers} | fields).items()) and claim

        return await until(latest)

    async def request(self, kind, number=1):
        await until(lambda: len(self.sent(kind)) >= number)
        return self.sent(kind)[number - 1]

    def cut(self):
        self.writers[-1].close()


@asynccontextmanager
async def scripted():
    with tempfile.TemporaryDirectory() as folder:
        holder = ScriptedHolder(f"{folder}/holder.sock", objects=ScriptedHolder(None))
        async with await asyncio.start_unix_server(holder.serve, holder.socket, limit=MAX_LINE_BYTES):
            yield holder
            await until(lambda: all(writer.is_closing() for writer in holder.connections))


def join(holder, handler=None, **options):
    return leasehold.join("m:1", address="a:1", handler=handler or Recorder(), socket=holder.socket, **options)


@asynccontextmanager
async def joined(handler=None, **options):
    async with scripted() as holder, join(holder, handler, **options) as shards:
        try:
            yield holder, shards
        finally:
            holder.lets_go = True
