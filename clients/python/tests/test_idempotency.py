"""What an idempotency key keeps, and what happens when it is reused."""

import pytest
from leasehold import MethodError, NotRun, QuotaError
from leasehold._core.not_mine import no_shard
from rooms import do, note, opened, raises, step


def failing_once(error):
    errors = [error]

    def method(_):
        if errors:
            raise errors.pop()
        return "ran"

    return step(method)


@pytest.mark.parametrize(
    ("error", "code"),
    [
        *((NotRun(code, "later"), code) for code in ("STORE_UNAVAILABLE", "OVERLOADED", "UNREACHABLE")),
        (QuotaError("QUOTA_EXHAUSTED", "later", 1), "OVERLOADED"),
        (no_shard("later"), "UNREACHABLE"),
        (ExceptionGroup("", [NotRun("OVERLOADED", "later")]), "OVERLOADED"),
    ],
)
async def m2_a_passing_error_of_ours_is_not_kept(error, code):
    async with opened():
        number = failing_once(error)
        with raises(NotRun, code, "later"):
            await do.call("a", number, idempotency_key="1")
        assert await do.call("a", number, idempotency_key="1") == "ran"


@pytest.mark.parametrize("error", [ConnectionError(), ExceptionGroup("", [NotRun("OVERLOADED", ""), KeyError()])])
async def m2_the_methods_own_error_is_kept(error):
    async with opened():
        number = failing_once(error)
        for _ in range(2):
            with raises(MethodError, "METHOD_ERROR"):
                await do.call("a", number, idempotency_key="1")


async def m2_other_arguments_get_the_first_outcome_and_one_warning(caplog):
    async with opened():
        assert [await note.call("a", it, idempotency_key="1") for it in "abc"] == [1, 1, 1]
    [warning] = caplog.messages
    assert "room.note" in warning and "strict_idempotency" in warning


async def m2_strict_idempotency_refuses_arguments_that_differ_as_json():
    async with opened(strict_idempotency=True):
        assert [await note.call("a", it, idempotency_key="1") for it in (1, 1.0)] == [1, 1]
        with raises(NotRun, "INVALID_ARGUMENT", "other arguments"):
            await note.call("a", True, idempotency_key="1")
