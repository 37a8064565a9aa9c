"""What is Python's own about defining and starting tasks. tests/contract has their behaviour."""

import asyncio
import math

import pytest
from leasehold import InvalidOption, Kind, NotRun, ObjectError, TaskFailure
from leasehold.testkit import TestShards
from rooms import note, opened, raises, rooms


async def nothing(task): ...


@pytest.fixture
def jobs():
    return Kind("job", initial=list)


@pytest.mark.parametrize(
    ("option", "values"),
    [
        ("tries", [0, 1_000_001, True, 1.0]),
        ("limit", [0, 10_001, None]),
        ("timeout", [0, 604_801, math.nan, True, "5"]),
        ("name", ["", "#migrate", 7]),
        ("then", ["note", note, nothing]),
        ("on_failure", [note]),
    ],
)
def a_bad_option_of_a_task_is_named(jobs, option, values):
    for value in values:
        with pytest.raises(InvalidOption, match=f"{option} must be"):
            jobs.task(**{option: value})(nothing)


def a_bad_definition_is_refused_at_once(jobs):
    without_argument = jobs.method(nothing)
    work = jobs.task(nothing)
    for define, text in [
        (lambda: jobs.task(nothing), "job.nothing is defined already"),
        (lambda: jobs.task("work"), "give a name as name="),
        (lambda: jobs.task(name="a")(lambda: None), "takes a leasehold.Task"),
        (lambda: jobs.task(name="a", then=without_argument)(nothing), "then must take a turn and the result"),
        (lambda: jobs.method(name="a", must_exist="yes")(nothing), "must_exist must be"),
        (lambda: jobs.method(name="a", must_exist=True, creates=True)(nothing), "exclude each other"),
    ]:
        with pytest.raises(InvalidOption, match=text):
            define()
    with pytest.raises(TypeError, match="use .start"):
        work()


def a_type_without_a_json_form_shows_at_the_start(jobs):
    @jobs.task
    async def work(task, lock: asyncio.Lock): ...

    with pytest.raises(InvalidOption, match="job.work: the type of lock"):
        TestShards(kinds=[jobs])


def an_on_failure_of_another_type_shows_at_the_start(jobs):
    @jobs.method
    def gave_up(job, failure: str): ...

    jobs.task(on_failure=gave_up)(nothing)
    with pytest.raises(InvalidOption, match="on_failure must take a leasehold.TaskFailure"):
        TestShards(kinds=[jobs])


def j6_a_process_defines_a_bounded_number_of_tasks(jobs):
    more = Kind("more", initial=int)
    more.task(nothing)
    for number in range(1024):
        jobs.task(name=str(number))(nothing)
    TestShards(kinds=[jobs])
    for exceed in (lambda: jobs.task(nothing), lambda: TestShards(kinds=[jobs, more])):
        with pytest.raises(InvalidOption, match="1024 tasks at most"):
            exceed()


async def j1_a_bad_start_fails_at_once_and_stores_nothing(jobs):
    work = jobs.task(nothing)
    async with opened(jobs) as shop:
        async with rooms.open("a") as room:
            with pytest.raises(TypeError, match="cannot be started on room 'a'"):
                work.start(room)
        async with jobs.open("a") as job:
            for start, error, text in [
                (lambda: work.start("a"), TypeError, "takes a turn first"),
                (lambda: job.send(work, "a"), TypeError, "send takes a method"),
                (lambda: work.start(job, 1), NotRun, "takes 0 arguments"),
                (lambda: work.start(job, name=""), ObjectError, "name must be"),
                (lambda: work.start(job, after=5), ObjectError, "after must be"),
                (lambda: job.delete() or work.start(job), ObjectError, "task cannot be stored after delete"),
            ]:
                with pytest.raises(error, match=text):
                    start()
        with pytest.raises(RuntimeError, match="has ended"):
            work.start(job)
        assert not shop.sent("commit")


async def j3_then_can_start_its_own_task_again_and_on_failure_gets_a_record(jobs):
    @jobs.method
    def divided(job, left: int):
        job.state.append(left)
        divide.start(job, left, name="again")

    @jobs.method
    def gave_up(job, failure: TaskFailure):
        job.state += [failure.name, failure.error]

    @jobs.task(tries=1, then=divided, on_failure=gave_up)
    async def divide(task, left: int):
        return left - left // left

    async with opened(jobs) as shop:
        await divided.call("a", 2)
        await shop.test.deliver()
        assert await jobs.read("a") == [2, 1, 0, "again", "ZeroDivisionError"]


async def j11_keys_can_be_listed_from_a_thread_and_a_bad_bound_is_named():
    async with opened():
        for key in "abc":
            await note.call(key, "hi")
        assert await asyncio.to_thread(rooms.keys_blocking, after="a", limit=1) == ["b"]
        assert await rooms.keys(after="") == ["a", "b", "c"]
        for field, value in (("after", 0), ("after", "\ud800"), ("limit", True), ("timeout", 0)):
            with raises(NotRun, "INVALID_FIELD", field):
                await rooms.keys(**{field: value})
