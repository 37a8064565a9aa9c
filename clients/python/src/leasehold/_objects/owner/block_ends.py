"""Decides how the error of a block counts on the operator's page.

A route often leaves its block with an exception on purpose, to answer 404 or 409. That must not look like a failure.
"""

from asyncio import CancelledError

from ..._core.errors import LeaseOver
from ..._core.not_mine import NotMine
from ..errors import ConstraintViolated, ObjectError
from .access import ShardLeft
from .figures import Tally
from .holds import WorkHeld

# Starlette and FastAPI use the first, and aiohttp the second.
STATUS_ATTRIBUTES = ("status_code", "status")
# These classes have no such attribute, but their frameworks answer them with a status below 500.
CLIENT_ERRORS = {
    "django.http.response.Http404",
    "django.core.exceptions.BadRequest",
    "django.core.exceptions.PermissionDenied",
    "django.core.exceptions.SuspiciousOperation",
}
# The statuses of this package's errors that blame the request. Others below 500 mean an overload or a conflict.
OWN_CLIENT_STATUSES = (400, 404, 410, 422)


def count_error(tally: Tally, key: str, error: BaseException) -> None:
    if _is_interruption(error) or isinstance(error, WorkHeld):
        return
    if _is_on_purpose(error):
        tally.rejected += 1
    else:
        tally.fail(key, error)


def _is_interruption(error: BaseException) -> bool:
    """Whether the block was cancelled, or its shard has moved."""
    if isinstance(error, ObjectError):
        return error.code == "TURN_CANCELLED"
    return isinstance(error, CancelledError | GeneratorExit | ShardLeft | NotMine | LeaseOver)


def _is_on_purpose(error: BaseException) -> bool:
    if isinstance(error, ObjectError):
        return error.status in OWN_CLIENT_STATUSES or isinstance(error, ConstraintViolated)
    if any(f"{it.__module__}.{it.__name__}" in CLIENT_ERRORS for it in type(error).__mro__):
        return True

    # Werkzeug, which Flask and Quart use, calls the status `code`. That name means other things elsewhere.
    is_of_werkzeug = any(it.__module__ == "werkzeug.exceptions" for it in type(error).__mro__)
    try:
        statuses = [getattr(error, name, None) for name in (("code",) if is_of_werkzeug else STATUS_ATTRIBUTES)]
    except Exception:  # noqa: BLE001 - a property of the error has raised, and the route must still get the error
        return False
    return any(isinstance(it, int) and 100 <= it < 500 for it in statuses)
