"""C9, C10: the marks and samples of a real process, read as its holder reads them."""

import asyncio
import gc
import json
import os
import signal
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from leasehold._core.watch.sampler import _no_collection
from support import PATIENCE_S, ScriptedHolder, join, scripted, until

BLOCKER = Path(__file__).with_name("blocker.py")
GREETING = {"type": "hello", "version": 1, "release": "0.2.0", "holder": "first", "grace_ms": 0, "running_file": True}
RUN = {"type": "run", "run": 1, "kind": "room", "key": "a", "epoch": 7, "args": "[]"}
EDIT, EDIT_SLOWLY = RUN | {"method": "edit"}, RUN | {"method": "edit_slowly"}


class EmptyDatabase(ScriptedHolder):
    def read(self, line):
        super().read(line)
        if line["type"] == "load":
            self.send({"type": "object", "to": line["line"], "version": 0})


class Child:
    def __init__(self, process, file):
        self.process, self._file = process, file

    def _line_at(self, offset):
        try:
            return json.loads(os.pread(self._file.fileno(), 32768, offset).split(b"\n")[0])
        except ValueError:
            return None

    async def last_mark(self):
        await self.process.wait()
        return self._line_at(2) if os.pread(self._file.fileno(), 1, 1) == b"+" else None

    async def sample(self, function=None, after=0):
        """A sample whose innermost frame is in `function`, or one without a stack."""

        def look():
            sample = self._line_at(8192)
            if not sample or sample["number"] <= after:
                return None
            innermost = sample["stack"].split(" (")[0] if "stack" in sample else None
            return innermost == function and sample

        return await until(look)


def make_file(holder):
    path = Path(f"{holder.socket}.running")
    path.write_bytes(bytes(32768))
    holder.greetings = [GREETING]
    return path


@asynccontextmanager
async def blocker(start, place, act, thread="main"):
    """`start` is a line of the holder, or what the program does by itself."""
    async with asyncio.timeout(2 * PATIENCE_S), scripted() as holder:
        holder.objects = EmptyDatabase(None)
        with make_file(holder).open("rb") as file:
            pipe = asyncio.subprocess.PIPE
            arguments = (BLOCKER, holder.socket, place, act, thread)
            process = await asyncio.create_subprocess_exec(sys.executable, *arguments, stdin=pipe, stdout=pipe)
            try:
                await holder.objects.request("hello")
                holder.say(own={"0": 7}, shard_count=1)
                await holder.claim(have={"0": 7}, loading=None)
                holder.lets_go = True
                process.stdin.write(f"{start if isinstance(start, str) else ''}\n".encode())
                if not isinstance(start, str):
                    holder.objects.send(start)
                yield Child(process, file)
            finally:
                if process.returncode is None:
                    process.kill()
                await process.communicate()


def named(running):
    return running and (running["kind"], running["key"], running["name"], running.get("work"))


@pytest.mark.parametrize(
    ("start", "place", "act", "name", "work"),
    [
        (EDIT, "method", "crash", "edit", "method"),
        (EDIT, "method", "leave", "edit", "method"),
        (EDIT_SLOWLY, "async method", "crash", "edit_slowly", "method"),
        ("block", "block", "crash", "open", "open"),
        ("request", "block", "crash", "open", "open"),
        ("entered request", "block", "crash", "open", "open"),
        ("use", "use", "crash", "use", "live"),
        ("socket", "load", "crash", "load", "live"),
        ("socket", "message", "crash", "message", "live"),
        ("socket", "message after a block", "crash", "message", "live"),
        ("socket", "save", "crash", "save", "live"),
    ],
)
async def c10_a_first_step_that_ends_the_process_leaves_its_mark(start, place, act, name, work):
    async with blocker(start, place, act) as child:
        assert named(await child.last_mark()) == ("room", "a", name, work)
        assert child.process.returncode == 3


@pytest.mark.parametrize(
    ("start", "place"),
    [
        (EDIT | {"background": True}, "method"),
        (EDIT | {"message": True}, "method"),
        (EDIT, "timer of a method"),
        (EDIT_SLOWLY, "beside a method"),
        ("block", "beside a block"),
        ("cached block", "beside a block"),
        ("request", "beside a block"),
        ("socket", "beside a message"),
        ("caught exit", "afterwards"),
    ],
)
async def c10_no_mark_is_set_while_other_code_runs(start, place):
    async with blocker(start, place, "crash") as child:
        assert (await child.last_mark(), child.process.returncode) == (None, 3)


async def c10_a_forked_child_sets_no_mark_and_has_the_signal_back():
    async with blocker(EDIT, "method", "crash_in_child") as child:
        assert named(await child.last_mark()) == ("room", "a", "edit", "method")
        assert await child.process.stdout.read() == b"True\n"


@pytest.mark.parametrize(
    ("start", "place", "act", "name", "work"),
    [
        (EDIT, "method", "spin", "edit", "method"),
        (EDIT | {"background": True}, "method", "sleep", "edit", None),
        (EDIT, "timer of a method", "sleep", "edit", None),
        (EDIT_SLOWLY, "method after await", "sleep", "edit_slowly", "method"),
        (EDIT_SLOWLY, "child of a method", "sleep", "edit_slowly", "method"),
        ("block", "block after await", "sleep", "open", "open"),
        ("socket", "message after await", "sleep", "message", "live"),
        ("socket", "spawned", "sleep", "a task or timer", "live"),
        ("socket", "timer of an instance", "sleep", "a task or timer", "live"),
    ],
)
async def c9_the_samples_of_one_step_name_its_work_alike(start, place, act, name, work):
    async with blocker(start, place, act) as child:
        first = await child.sample(act)
        second = await child.sample(act, after=first["number"])
        assert named(first["running"]) == ("room", "a", name, work) and first["running"] == second["running"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the timer")
async def c9_samples_go_on_in_a_regular_expression_after_an_await():
    async with blocker(EDIT_SLOWLY, "method after await", "match") as child:
        sample = await child.sample("match", after=3)
        assert named(sample["running"]) == ("room", "a", "edit_slowly", "method") and "blocker.py:" in sample["stack"]


async def c9_a_loop_on_another_thread_is_sampled():
    async with blocker(EDIT_SLOWLY, "method after await", "sleep", thread="other") as child:
        assert named((await child.sample("sleep"))["running"]) == ("room", "a", "edit_slowly", "method")


@pytest.mark.parametrize("thread", ["main", "other"])
async def c10_a_mark_says_if_its_loop_is_off_the_main_thread(thread):
    async with blocker(EDIT, "method", "crash", thread) as child:
        assert (await child.last_mark()).get("off_main_thread", False) == (thread == "other")


async def c9_sampling_does_not_freeze_a_process_whose_garbage_has_thread_locals():
    async with blocker(EDIT, "method", "litter") as child:
        assert named((await child.sample("litter", after=8))["running"]) == ("room", "a", "edit", "method")


@pytest.mark.parametrize("meanwhile", [None, 123])
def c9_sampling_leaves_the_applications_threshold_of_collections(meanwhile):
    before = gc.get_threshold()
    try:
        with _no_collection():
            if meanwhile:
                gc.set_threshold(meanwhile)
        assert gc.get_threshold() == (meanwhile or before[0], *before[1:])
    finally:
        gc.set_threshold(*before)


async def c9_without_a_gil_a_sample_has_only_the_mark():
    async with blocker(EDIT, "method", "sleep_without_gil") as child:
        assert named((await child.sample())["running"]) == ("room", "a", "edit", "method")


@pytest.mark.parametrize("start", ["request", "entered request"])
async def c9_a_sample_names_the_key_of_a_request(start):
    async with blocker(start, "request", "sleep") as child:
        sample = await child.sample("sleep")
        assert sample["request"] == "a" and "running" not in sample


@pytest.mark.parametrize("taken", ["never", "before", "meanwhile"])
async def c9_the_signal_is_the_applications_if_it_wants_it(taken):
    def own(*_):
        pass

    try:
        if taken == "before":
            signal.signal(signal.SIGURG, own)
        async with scripted() as holder:
            path = make_file(holder)
            async with join(holder):
                holder.lets_go = True
                assert not path.exists() and (signal.getsignal(signal.SIGURG) is own) == (taken == "before")
                if taken == "meanwhile":
                    signal.signal(signal.SIGURG, own)
        assert signal.getsignal(signal.SIGURG) == (signal.SIG_DFL if taken == "never" else own)
    finally:
        signal.signal(signal.SIGURG, signal.SIG_DFL)


async def c9_without_its_file_the_application_runs_after_one_warning(caplog):
    async with scripted() as holder:
        holder.greetings = [GREETING]
        async with join(holder):
            holder.lets_go = True
    assert caplog.text.count("cannot name the code that blocks") == 1
