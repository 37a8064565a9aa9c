"""What the `Idempotency-Key` of the current HTTP request means for its blocks and calls."""

from .._core.caller import current, noted
from .errors import OutcomeUnknown

REPEATED = (
    "the gateway has repeated this request, which may have run before; "
    "pass its Idempotency-Key to each block and call, so that it can be repeated"
)


def request_line(idempotency_key: str | None) -> str | None:
    """The method and the path of the current request, if this is its `Idempotency-Key`."""
    caller = current.get()
    if caller is None or caller.keyed is None or caller.keyed.key != idempotency_key:
        return None
    return caller.keyed.line


def check_repeat(idempotency_key: str | None) -> None:
    """Refuses work that could take effect a second time, because a gateway has repeated its request.

    Only work under the request's own key is safe, since it finds the result of the first attempt.
    """
    caller = current.get()
    if caller is not None and caller.is_repeat() and request_line(idempotency_key) is None:
        raise noted(OutcomeUnknown("OUTCOME_UNKNOWN", REPEATED))
