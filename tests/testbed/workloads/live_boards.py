"""How to judge what the clients of chaos/live/board_kinds.py have heard."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from testbed.workloads.live_rooms import RETURN_CODES

STALE_SNAPSHOT = "snapshots that lack a value which was acknowledged before the client connected"
STALE_CLIENT = "clients that are served, and lack a value which was acknowledged before their ping"
UNSTORED = "clients that heard a value of a board before it was stored"
OVERHEARD = "refused clients that heard their board"
DEAF = "sockets that stay open, and get no answer"
BLAMED = "clients whose close code is not for what they did"
CHECKS = (STALE_SNAPSHOT, STALE_CLIENT, UNSTORED, OVERHEARD, DEAF, BLAMED)


class View(NamedTuple):
    """The values that a client knows, between those acknowledged before it asked, and those stored afterwards."""

    acknowledged: frozenset[str]
    known: frozenset[str]
    stored: frozenset[str]


@dataclass
class Visit:
    """What happened on one socket."""

    user: str
    is_refused: bool = False
    # The close code that its own deeds call for. Any client may also be told to return.
    deserved_code: int | None = None
    messages: list[dict[str, Any]] = field(default_factory=list)
    snapshot: View | None = None
    # One for each ping that was answered.
    answers: list[View] = field(default_factory=list)
    # All that it has heard, when the socket has closed.
    last: View | None = None
    code: int | None = None
    is_deaf: bool = False


def violations(visits: Sequence[Visit]) -> dict[str, list[object]]:
    found: dict[str, list[object]] = {what: [] for what in CHECKS}

    def note(what: str, visit: Visit, evidence: object) -> None:
        if evidence:
            found[what].append(f"{visit.user}: {evidence}"[:300])

    for visit in visits:
        if visit.snapshot:
            note(STALE_SNAPSHOT, visit, sorted(visit.snapshot.acknowledged - visit.snapshot.known))
        note(STALE_CLIENT, visit, sorted({it for view in visit.answers for it in view.acknowledged - view.known}))

        views = [view for view in (visit.snapshot, *visit.answers, visit.last) if view]
        note(UNSTORED, visit, sorted({it for view in views for it in view.known - view.stored}))

        if visit.is_refused:
            note(OVERHEARD, visit, [it for it in visit.messages if "refused" not in it])
        if visit.is_deaf:
            note(DEAF, visit, f"after {visit.messages[-1:]}")
        if visit.code not in (*RETURN_CODES, visit.deserved_code):
            note(BLAMED, visit, visit.code)
    return found
