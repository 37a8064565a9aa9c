"""The child process that serves the objects of all testkits."""

import asyncio
import gc
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from leasehold import Kind, LeaseholdError
from leasehold._testkit import cluster, process
from leasehold.testkit import TestShards
from support import PATIENCE_S, Recorder

FORKS = """
import asyncio, os
from test_testkit_process import count_to

print(asyncio.run(count_to(1)), flush=True)
from leasehold._testkit.process import shared_process
before = shared_process()
if os.fork() == 0:
    print(asyncio.run(count_to(2)), shared_process() is before, flush=True)
    raise SystemExit
os.wait()
print(asyncio.run(count_to(3)), shared_process() is before)
"""


@pytest.fixture
def own_child(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The test's first testkit starts a new child."""
    monkeypatch.setattr(process, "_shared", None)
    yield
    if process._shared is not None:
        process._shared.end("the test is over")


@asynccontextmanager
async def counting() -> AsyncIterator[tuple[TestShards[None], Kind[int]]]:
    counts = Kind("count", initial=int)
    async with TestShards(shard_count=1, kinds=[counts]) as test:
        await test.assign_all()
        yield test, counts


async def count_to(number: int) -> int:
    async with counting() as (_, counts):
        for _ in range(number):
            async with counts.open("a") as count:
                count.state += 1
        return await counts.at("a").read()


async def testkits_that_run_at_once_share_no_rows():
    assert await asyncio.gather(*map(count_to, range(20))) == list(range(20))


def testkits_in_several_threads_get_their_own_answers():
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda number: asyncio.run(count_to(number)), range(20, 28))) == list(range(20, 28))


def a_forked_process_starts_its_own_child_and_leaves_its_parents_running():
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", FORKS]
    done = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert (done.stdout, done.stderr) == ("1\n2 False\n3 True\n", "")


def the_cluster_of_a_testkit_that_is_garbage_is_closed():
    async def use() -> int:
        async with counting() as (test, _):
            return test._holder.cluster._number

    number = asyncio.run(use())
    gc.collect()
    assert process.shared_process().exchange({"cluster": number})["error"] == f"cluster: {number} is not open"


@pytest.mark.usefixtures("own_child")
async def only_a_test_of_objects_needs_the_binary(monkeypatch, tmp_path):
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(tmp_path / "absent"))
    async with TestShards(Recorder()) as test:
        await test.assign(0)
        assert (await test.revoke(0)).handed_over
    with pytest.raises(LeaseholdError, match="LEASEHOLD_EXECUTOR is .*absent"):
        await count_to(1)


@pytest.mark.usefixtures("own_child")
async def a_binary_without_the_command_is_named_with_the_cure(monkeypatch, tmp_path):
    program = tmp_path / "old"
    program.write_text("#!/bin/sh\nexit 2\n")
    program.chmod(0o700)
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(program))
    with pytest.raises(LeaseholdError, match="old testkit` ended with 2 at its start.* of this package's release"):
        await count_to(1)


async def a_binary_of_another_release_is_refused(monkeypatch):
    monkeypatch.setattr(cluster, "_release_numbers", lambda: "9.8.7")
    with pytest.raises(LeaseholdError, match="the package is 9.8.7"):
        await count_to(1)


@pytest.mark.usefixtures("own_child")
async def a_child_that_dies_fails_its_test_and_the_next_test_gets_another():
    with pytest.raises(LeaseholdError, match="testkit` ended with -9"):
        async with counting() as (_, counts):
            process.shared_process()._child.kill()
            with pytest.raises(LeaseholdError):
                await counts.at("a").read()
    assert await count_to(1) == 1


@pytest.mark.usefixtures("own_child")
@pytest.mark.parametrize("size", [0, 10_000_000], ids=["reading", "writing"])
async def a_child_that_does_not_answer_is_killed_and_the_next_test_gets_another(monkeypatch, size):
    with monkeypatch.context() as impatient:
        impatient.setattr(process, "ANSWER_WITHIN_S", 0.1)
        frozen = process.shared_process()
        frozen._child.send_signal(signal.SIGSTOP)
        with pytest.raises(LeaseholdError, match="testkit` has not answered for 0.1 s, and was killed"):
            frozen.exchange({"cluster": 1, "lines": " " * size})

    assert frozen._child.returncode == -signal.SIGKILL
    assert await count_to(1) == 1


@pytest.mark.usefixtures("own_child")
async def an_interrupted_request_leaves_no_response_for_the_next_test(monkeypatch):
    def interrupt(line: bytes) -> None:
        child._socket.sendall(line)
        raise KeyboardInterrupt

    child = process.shared_process()
    monkeypatch.setattr(child, "_round_trip", interrupt)
    with pytest.raises(KeyboardInterrupt):
        TestShards().kept_messages()
    assert await count_to(1) == 1
