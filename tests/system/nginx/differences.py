"""The differences between nginx and a unit. `differences.md` lists each with its reason, and any other fails a test."""

import enum
from dataclasses import dataclass

PAGE = "tests/system/nginx/differences.md"

# What a caller and the application have seen of one request, such as {"status": 200}.
Facts = dict[str, object]


class Row(enum.Enum):
    """The rows of the page's tables, by their first cell."""

    OWN_HEADERS = "Any request"
    DOTS = "A header's name has a dot"
    FORWARDING_HEADERS = "A caller sends `Forwarded`, `X-Real-IP` or another `X-Forwarded-*` header"
    KEY_HEADER = "A request has a key, or `Leasehold-Key`"
    HOP_BY_HOP = "A header is meant for one connection"
    PASSED_ON = "A caller sends `Expect: 100-continue` or `TE: trailers`"
    RAW_CHARACTERS = 'A query has a raw `"`, `<` or `>`'
    UNUSUAL = "A request is unusual, but unambiguous"
    LENGTH_AND_CHUNKS = "A request has both `Content-Length` and chunks"
    LARGE_HEAD = "A line of a request's head has over 8 KiB, or a response's head over 4 KiB"
    OWN_PATHS = "The path is `/readyz`, or one of Leasehold's under `/.well-known/`"
    ACCEL_HEADERS = "A response has an `X-Accel-*` header"

    LARGE_BODY = "An upload has over 1 MiB"
    BODY_WITHOUT_LENGTH = "An upload of over 64 KiB has no length"
    CUT_UPLOAD = "The caller breaks off an upload"
    SMALL_PARTS = "A response with a length comes in small parts"
    CUT_WITHOUT_LENGTH = "A response without a length is cut, over HTTP/1.0"
    QUIET_ANSWER = "A response is quiet for over 60 s"
    IDLE_HTTP_2 = "An HTTP/2 connection is idle for 75 s"
    VANISHED_CALLER = "A caller vanishes during a response that has heartbeats"
    FULL_PORT = "All connections are busy, and another caller comes"
    APPLICATION_DIES = "The application dies during a request"
    APPLICATION_DOWN = "The application is down"


@dataclass(frozen=True)
class Difference:
    row: Row
    # For each fact that differs: its value at nginx, and at a unit. `None` means that it is absent.
    facts: dict[str, tuple[object, object]]


def compare(at_nginx: Facts, at_unit: Facts, *listed: Difference) -> None:
    """Fails unless the two differ exactly as listed."""
    pairs = {name: (at_nginx.get(name), at_unit.get(name)) for name in at_nginx | at_unit}
    found = {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}

    expected = {name: pair for difference in listed for name, pair in difference.facts.items()}
    assert found == expected, f"nginx and the unit differ in {found}, not in {expected}"
