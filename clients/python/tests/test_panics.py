"""N5: an error that is no `Exception`, such as a panic of PyO3, fails only the method, block, alarm or task."""

import pytest
from leasehold import Codec, Kind, MethodError, ObjectError, TaskFailure
from leasehold.testkit import TestShards


class Panic(BaseException):
    pass


def add(counter):
    counter.state += 1
    return counter.state


def panic(counter):
    counter.state += 1
    raise Panic("bad index")


async def panic_later(counter):
    panic(counter)


@pytest.mark.parametrize("function", [panic, panic_later])
async def n5_a_panic_in_a_method_is_its_error_and_stores_nothing(function):
    counters = Kind("counter", initial=int)
    failing, adding = counters.method(function), counters.method(add)
    async with TestShards(kinds=[counters]) as test:
        await test.assign_all()
        with pytest.raises(MethodError, match="bad index"):
            await failing.call("a")
        assert await adding.call("a") == 1


async def n5_a_panic_in_a_block_frees_the_key():
    counters = Kind("counter", initial=int)
    async with TestShards(kinds=[counters]) as test:
        await test.assign_all()
        with pytest.raises(Panic):
            async with counters.open("a") as counter:
                panic(counter)
        async with counters.open("a") as counter:
            assert counter.state == 0


async def n5_a_panic_in_a_codec_fails_its_key():
    def decode(_):
        raise Panic("bad update")

    counters = Kind("counter", initial=int, codec=Codec(encode=int, decode=decode))
    adding = counters.method(add)
    async with TestShards(kinds=[counters]) as test:
        await test.assign_all()
        with pytest.raises(ObjectError, match="Panic: bad update") as raised:
            await adding.call("a")
        assert raised.value.code == "INVALID_STATE"


async def n5_a_panic_in_an_alarm_is_logged_and_the_alarm_runs_again(caplog):
    runs = []

    async def on_alarm(key):
        runs.append(key)
        if len(runs) == 1:
            raise Panic("bad index")

    counters = Kind("counter", initial=int, on_alarm=on_alarm)
    async with TestShards(kinds=[counters]) as test:
        await test.assign_all()
        async with counters.open("a") as counter:
            counter.alarm = counter.now()
        await test.advance(1)
        await test.advance(60)
        assert runs == ["a", "a"] and "the alarm of counter 'a' failed" in caplog.text


async def n5_a_panic_in_a_task_reaches_on_failure():
    jobs = Kind("job", initial=str)

    @jobs.method
    def gave_up(job, failure: TaskFailure):
        job.state = failure.error

    @jobs.task(tries=1, on_failure=gave_up)
    async def work(task):
        raise Panic

    async with TestShards(kinds=[jobs]) as test:
        await test.assign_all()
        async with jobs.open("a") as job:
            work.start(job)
        await test.deliver()
        assert await jobs.read("a") == "Panic"
