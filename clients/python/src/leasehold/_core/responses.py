"""The form of the errors that a service can pass on to its callers."""

import json
from collections.abc import Mapping

from .errors import LeaseholdError

PROBLEM_HEADERS = {"content-type": "application/problem+json"}
# The start of a problem's `type`. It is an identifier, not a link.
PROBLEM_TYPE = "https://github.com/leasehold/leasehold/blob/main/docs/reference/errors.md#"


class ErrorWithResponse(LeaseholdError):
    """An error that says how to answer the caller."""

    @property
    def status(self) -> int:
        """The HTTP status."""
        raise NotImplementedError

    @property
    def headers(self) -> dict[str, str]:
        """The headers of the HTTP response."""
        raise NotImplementedError

    @property
    def body(self) -> bytes:
        """The body of the HTTP response, as `application/problem+json`."""
        raise NotImplementedError


def problem_body(status: int, reason: str, detail: str, more: Mapping[str, object]) -> bytes:
    """An error as `application/problem+json`."""
    name = reason.lower()
    kind = {"type": PROBLEM_TYPE + name, "title": name.replace("_", " "), "reason": reason}
    problem = {**more, **kind, "status": status, "detail": detail}
    return json.dumps(problem, separators=(",", ":"), sort_keys=True).encode() + b"\n"
