"""A scriptable application on the Python package. app.mjs is its twin.

Its argument is JSON with `managers`, `options`, `journal` and `script`. It appends its callbacks to the journal, and a
line `served` for each call of its own probe. It runs the commands on its standard input, and ends when that closes.

The script, all optional:
  load, flush       seconds that on_assigned and on_revoked take
  refuse, recorded  by shard: a reason to refuse it; the epoch that storage has recorded
  hang, fail_flush  the shards whose on_assigned never returns; whose on_revoked fails
  fail_lost         whether on_lost fails
  task              "polite" or "stubborn": a task of each shard that ends when it is told, or does not
  prepare           "wait" (for the command end_preparing) or "fail"
  items             what `load` returns
  probe             false for no calls of its own
  handler           false to join without one
"""

import asyncio
import contextlib
import json
import os
import socket
import sys
import time
from collections.abc import Coroutine
from typing import Any

import leasehold
from leasehold import Lease

PROBE_PAUSE = 0.05
REDIRECT_FOR = 1.0
FOREVER = 600

plan = json.loads(sys.argv[1])
script: dict[str, Any] = plan["script"]
journal = os.open(plan["journal"], os.O_WRONLY | os.O_APPEND)
leases: dict[int, Lease] = {}
tasks: set[asyncio.Task[None]] = set()
prepared = asyncio.Event()


def log(event: str, lease: Lease | None = None, **fields: object) -> None:
    line = {"event": event, "at": time.monotonic(), "host": plan["options"]["name"], "pid": os.getpid()} | fields
    if lease:
        line |= {"shard": lease.shard, "epoch": lease.epoch, "valid_for": lease.valid_for}
    os.write(journal, json.dumps(line).encode() + b"\n")


def start(work: Coroutine[Any, Any, None]) -> None:
    tasks.add(task := asyncio.create_task(work))
    task.add_done_callback(tasks.discard)


async def store(event: str, lease: Lease, *, fails: bool = False) -> None:
    async def write(at: float) -> None:
        if fails:
            raise OSError("disk gone")
        log(event, lease, at=at)

    await lease.write(write(time.monotonic()))


async def long_work(lease: Lease) -> None:
    try:
        await lease.ending()
        log("task_told", lease)
        await asyncio.sleep(0.1 if script["task"] == "polite" else FOREVER)
        log("task_ended", lease)
    except asyncio.CancelledError:
        await asyncio.sleep(0.1)
        log("task_cancelled", lease)
        raise


class Handler(leasehold.Handler[str]):
    async def on_assigned(self, lease: Lease) -> str:
        log("assigned", lease)
        return await self.load_shard(lease)

    async def load_shard(self, lease: Lease) -> str:
        leases[lease.shard] = lease
        why, recorded = (script.get(name, {}).get(str(lease.shard)) for name in ("refuse", "recorded"))
        if why or lease.epoch <= int(recorded or 0):
            log("refusing", lease)
            raise RuntimeError(why) if why else leasehold.Fenced(int(recorded))
        try:
            await asyncio.sleep(FOREVER if lease.shard in script.get("hang", []) else script.get("load", 0))
        except asyncio.CancelledError:
            log("broken_off", lease)
            raise
        if "task" in script:
            lease.spawn(long_work(lease))
        log("loaded", lease)
        return str(lease)

    async def on_revoked(self, lease: Lease, state: str) -> None:
        log("revoked", lease)
        try:
            await asyncio.sleep(script.get("flush", 0))
            await store("flushed", lease, fails=lease.shard in script.get("fail_flush", []) or state != str(lease))
        except BaseException:
            log("not_flushed", lease)
            raise

    async def on_lost(self, lease: Lease, why: leasehold.Lost) -> None:
        log("lost", lease, why=why)
        if script.get("fail_lost"):
            raise RuntimeError("a bug in on_lost")

    def load(self, _: str) -> int:
        return script.get("items", 0)


class PreparingHandler(Handler):
    preparations = 0

    async def on_prepare(self, shard: int) -> str:
        self.preparations += 1
        state = f"preparation {self.preparations}"
        log("prepare", shard=shard)
        if script["prepare"] == "fail":
            raise RuntimeError("cannot read ahead")
        try:
            await prepared.wait()
        except asyncio.CancelledError:
            log("broken_off", shard=shard)
            raise
        return state

    async def on_promoted(self, lease: Lease, state: str) -> str:
        log("promoted", lease, value=state)
        return await self.load_shard(lease)


class Commands:
    """Each method is a command. What it returns is the reply's value."""

    def __init__(self, shards: leasehold.Shards[str]) -> None:
        self.shards = shards
        self.calls = contextlib.AsyncExitStack()
        self.reservations: dict[str, leasehold.Reservation] = {}

    async def held(self) -> list[tuple[int, int]]:
        return [(lease.shard, lease.epoch) for lease in self.shards.held()]

    async def state(self) -> dict[str, bool]:
        return {"ready": self.shards.ready, "settled": self.shards.settled}

    async def script(self, **changes: object) -> None:
        script.update(changes)

    async def enter(
        self, shard: int = 0, key: str | None = None, patience: float = 0, block: float = 0, keep: bool = False
    ) -> dict[str, object]:
        """`block` stops the event loop first. `keep` lets the call run until end_calls."""
        time.sleep(block)  # noqa: ASYNC251
        entering = self.shards.enter_shard(shard, patience) if key is None else self.shards.enter(key, patience)
        try:
            async with contextlib.AsyncExitStack() as call:
                return {"epoch": (await (self.calls if keep else call).enter_async_context(entering)).epoch}
        except leasehold.NotMine as refusal:
            return {"reason": refusal.reason} | ({"owner": refusal.owner.name} if refusal.owner else {})

    async def end_calls(self) -> None:
        await self.calls.aclose()

    async def end_preparing(self) -> None:
        prepared.set()

    async def keep_busy(self, shard: int, calls: int, cost: int) -> None:
        while True:
            await asyncio.sleep(PROBE_PAUSE)
            for lease in [it for it in self.shards.held() if it.shard == shard]:
                lease.add_cost(cost)
                for _ in range(calls):
                    await self.enter(shard)

    async def shard_of(self, key: str) -> int:
        return self.shards.shard_of(key)

    async def owner_of(self, key: str) -> str | None:
        owner = await self.shards.owner_of(key)
        return owner and owner.name

    async def write(self, shard: int, fails: bool = False) -> str:
        try:
            await store("wrote", leases[shard], fails=fails)
        except leasehold.LeaseOver:
            return "over"
        except OSError:
            return "failed"
        return "written"

    async def guard(self, shard: int) -> str:
        with contextlib.suppress(leasehold.LeaseOver):
            return await leases[shard].guard(asyncio.sleep(FOREVER, "done"))
        return "over"

    async def spawn_failing(self, shard: int, why: str) -> None:
        async def fail() -> None:
            raise RuntimeError(why)

        leases[shard].spawn(fail())

    async def fenced(self, shard: int, recorded: int) -> None:
        leases[shard].fenced(recorded)

    async def give_back(self, shard: int, why: str) -> None:
        leases[shard].give_back(why)

    async def unfit(self, why: str) -> None:
        self.shards.unfit(why)

    async def fit(self) -> None:
        self.shards.fit()

    async def metrics(self) -> str:
        return await self.shards.metrics()

    async def leave(self) -> None:
        await self.shards.leave()

    async def exit(self) -> None:
        os._exit(0)

    async def reserve(
        self, name: str, quota: str = "q", amount: int = 1, timeout: float | None = None, abandon: float | None = None
    ) -> str:
        """`timeout` is for the package. After `abandon` seconds the application itself stops waiting."""

        async def watch() -> None:
            await self.reservations[name].lost()
            log("slot_lost")

        try:
            self.reservations[name] = await asyncio.wait_for(
                self.shards.quotas.reserve(quota, amount, timeout), abandon
            )
        except leasehold.QuotaError as error:
            return error.code
        except TimeoutError:
            return "abandoned"
        start(watch())
        return "reserved"

    async def settle(self, name: str, used: int | None = None, cancel: bool = False) -> None:
        reservation = self.reservations[name]
        if cancel:
            reservation.cancel()
        elif used is None:
            reservation.release()
        else:
            reservation.used(used)

    async def fork(self, shard: int) -> int:
        """The child makes one call on an event loop of its own, and then waits to be killed."""
        if pid := os.fork():
            return pid

        async def call() -> None:
            try:
                async with self.shards.enter_shard(shard):
                    log("forked", why="admitted")
            except leasehold.NotMine as refusal:
                log("forked", why=str(refusal))

        try:
            asyncio.run(call())
            time.sleep(FOREVER)  # noqa: ASYNC251
        finally:
            os._exit(1)


async def obey(commands: Commands) -> None:
    async def run(number: int, name: str, arguments: dict[str, Any]) -> None:
        try:
            log("reply", id=number, value=await getattr(commands, name)(**arguments))
        except Exception as error:  # noqa: BLE001 - the test fails with it
            log("reply", id=number, why=repr(error))

    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        command = json.loads(line)
        start(run(command.pop("id"), command.pop("do"), command))
    os._exit(1)


async def probe(shards: leasehold.Shards[str]) -> None:
    """Calls each shard that is held, and goes on until it is refused."""
    watched: set[int] = set()

    async def call(shard: int) -> None:
        at = time.monotonic()
        try:
            async with shards.enter_shard(shard) as entry:
                log("served", entry.lease, at=at)
        except leasehold.NotMine:
            watched.discard(shard)

    while True:
        watched.update(lease.shard for lease in shards.held())
        for shard in watched:
            start(call(shard))
        await asyncio.sleep(PROBE_PAUSE)


async def answer(shards: leasehold.Shards[str], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answers requests for /keys/KEY, which have no body, with this application's name."""
    with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            key = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode().removeprefix("/keys/")
            try:
                async with shards.enter(key):
                    status, headers, body = 200, {}, plan["options"]["name"].encode()
            except leasehold.NotMine as refusal:
                status, headers, body = refusal.status, refusal.headers, refusal.body
            fields = "".join(f"{name}: {it}\r\n" for name, it in (headers | {"content-length": len(body)}).items())
            writer.write(f"HTTP/1.1 {status} \r\n{fields}\r\n".encode() + body)


async def main() -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    options = {"address": f"127.0.0.1:{listener.getsockname()[1]}"} | plan["options"]
    handler = PreparingHandler() if "prepare" in script else Handler()
    if not script.get("handler", True):
        handler = None
    async with leasehold.join(plan["managers"], handler=handler, **options) as shards:
        await asyncio.start_server(lambda *streams: answer(shards, *streams), sock=listener)
        start(obey(Commands(shards)))
        if script.get("probe", True):
            start(probe(shards))
        # The signals are caught before this is logged.
        asyncio.get_running_loop().call_soon(lambda: log("joined", value=options["address"]))
        await shards.run_until_signal()
        await asyncio.sleep(REDIRECT_FOR)


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except leasehold.LeaseholdError as error:
        log("ended", value=error.code, why=str(error))
        sys.exit(1)
