"""The program that test_watch.py runs: `blocker.py SOCKET PLACE ACT THREAD`. Its key "a" does `ACT` in `PLACE`."""

import asyncio
import gc
import os
import re
import signal
import sys
import threading
import time
from contextlib import suppress

import leasehold
from leasehold._core.watch import sampler
from leasehold._core.watch.work import EXIT_S
from leasehold.asgi import ShardMiddleware, key_from_header
from leasehold.testkit import LiveClient

socket, place, act_name, thread = sys.argv[1:]


def spin():
    while True:
        pass


def sleep():
    time.sleep(3600)


def match():
    re.match(r"(a+)+$", "a" * 100 + "b")


def litter():
    """The garbage has finalizers that need the lock of `sys._current_frames`, which has many frames to make."""

    def wait_in_a_new_frame():
        time.sleep(0.05)

    def poll():
        while True:
            wait_in_a_new_frame()

    for _ in range(40):
        threading.Thread(target=poll, daemon=True).start()
    gc.set_threshold(30)
    while True:
        cycle = [threading.local()]
        cycle.append(cycle)


def sleep_without_gil():
    sampler._has_gil = lambda: False
    sys._current_frames = crash
    sleep()


def crash():
    os._exit(3)


def leave():
    sys.exit(3)


def crash_in_child():
    if (child := os.fork()) == 0:
        asyncio.run(fork_report())
    os.waitpid(child, 0)
    crash()


async def fork_report():
    with shards._objects.store.work("room", "child", "edit", "method").marked():
        print(signal.getsignal(signal.SIGURG) == signal.SIG_DFL, flush=True)
        crash()


act = globals()[act_name]
rooms = leasehold.Kind("room", initial=int)


def at(here):
    if here == place:
        act()


async def later(here):
    await asyncio.sleep(0)
    at(here)


async def yield_to_other_code(here):
    """Other code is next in the event loop's queue when the caller waits."""
    if here == place:
        asyncio.get_running_loop().call_soon(act)
        await asyncio.Future()


@rooms.method
def edit(room) -> None:
    at("method")
    if place == "timer of a method":
        asyncio.get_running_loop().call_later(0, act)


@rooms.method
async def edit_slowly(room) -> None:
    at("async method")
    await yield_to_other_code("beside a method")
    await asyncio.gather(later("child of a method"))
    at("method after await")


class Room(leasehold.Live):
    def load(self, room):
        at("load")
        self.spawn(later("spawned"))

    def save(self, room):
        at("save")

    async def message(self, connection, data):
        at("message")
        await yield_to_other_code("beside a message")
        if place == "message after a block":
            async with rooms.open("a"):
                pass
            act()
        await later("message after await")
        asyncio.get_running_loop().call_later(0, at, "timer of an instance")
        self.changed()


async def block():
    async with rooms.open("a"):
        at("block")
        await yield_to_other_code("beside a block")
        await later("block after await")


async def route(scope, receive, send):
    at("request")
    await rooms.read("a")
    await block()


async def serve(command):
    if command == "block":
        await block()
    elif command == "caught exit":
        with suppress(SystemExit):
            async with rooms.open("a"):
                leave()
        await asyncio.sleep(2 * EXIT_S)
        at("afterwards")
    elif command == "cached block":
        await rooms.read("a")
        await block()
    elif command == "use":
        await live.use("a", lambda _: at("use"))
    elif command == "socket":
        client = LiveClient(lambda it: live.accept("a", it, None), 3600)
        client.send("hello")
        await client.closed()
    elif command.endswith("request"):
        app = ShardMiddleware(route, shards, key=key_from_header() if command == "entered request" else None)
        await app({"type": "http", "method": "GET", "path": "/", "headers": [(b"leasehold-key", b"a")]}, None, None)


async def main():
    async with shards:
        while not shards.held() or shards._objects.store.channel.write is None:
            await asyncio.sleep(0.001)
        await serve((await asyncio.to_thread(sys.stdin.readline)).strip())
        await asyncio.Future()


live = rooms.live(Room)
shards = leasehold.join("m:1", address="a:1", socket=socket, store="sqlite:x.db", kinds=[rooms])
if thread == "main":
    asyncio.run(main())
else:
    other = threading.Thread(target=asyncio.run, args=[main()])
    other.start()
    other.join()
