"""V5: what Python tells of a failure. tests/system/objects has what is stored."""

import json

from leasehold import Kind, TaskFailure
from rooms import opened


async def failure_of(function):
    """The message that `on_failure` gets, and the error that the holder gets."""
    jobs = Kind("job", initial=str)

    @jobs.method
    def gave_up(job, failure: TaskFailure):
        job.state = failure.message

    work = jobs.task(tries=1, on_failure=gave_up)(function)
    async with opened(jobs) as shop:
        async with jobs.open("a") as job:
            work.start(job)
        await shop.test.deliver()
        return await jobs.read("a"), json.loads(shop.sent("attempt_done")[0]["outcome"])["error"]


async def v5_an_error_that_was_only_being_handled_is_for_operators():
    async def pay(task):
        try:
            try:
                raise KeyError("hidden")
            except KeyError:
                raise OSError("key=1") from None
        except OSError:
            raise ValueError("cannot pay")

    message, error = await failure_of(pay)
    assert message == "cannot pay"
    assert error["context"] == ["OSError: key=1"]
    assert ", in pay" in error["traceback"]


async def v5_the_message_has_the_named_causes_up_to_the_first_unnamed_one():
    async def pay(task):
        try:
            try:
                raise OSError("key=1") from EOFError("key=2")
            except OSError:
                raise LookupError("no card")
        except LookupError as cause:
            raise ValueError("cannot pay") from cause

    message, error = await failure_of(pay)
    assert message == "cannot pay: LookupError: no card"
    assert error["context"] == ["OSError: key=1", "EOFError: key=2"]


async def v5_a_long_cycle_of_causes_is_bounded_and_keeps_its_root():
    async def pay(task):
        errors = [ValueError(f"{number}\ud800".ljust(9000, "x")) for number in range(30)]
        for number, error in enumerate(errors):
            error.__cause__ = errors[(number + 1) % len(errors)]
        raise errors[0]

    _, error = await failure_of(pay)
    assert error["causes"] == [f"ValueError: {it}?".ljust(500, "x") for it in (1, 2, 3, 4, 5, 6, 7, 29)]
    assert len(error["traceback"].encode()) <= 8192
