"""M1: passes the calls of other processes on to the objects of this one. The holder checks their proof (M4)."""

from collections.abc import Awaitable, Callable

from .keys import header_values
from .reply import Reply
from .types import Receive, Scope

CALL_PATH = "/.well-known/leasehold-call"
HEADERS = {"content-type": "application/x-leasehold"}
MAX_BODY_BYTES = 4 * 1024 * 1024


def is_call(scope: Scope) -> bool:
    path = scope.get("path", "")
    if not path.endswith(CALL_PATH) or scope.get("method") != "POST":
        return False
    return path in (CALL_PATH, scope.get("root_path", "") + CALL_PATH)


async def serve(
    scope: Scope, receive: Receive, reply: Reply, answer: Callable[[str, str], Awaitable[tuple[int, str]]]
) -> None:
    """`answer` takes the proof and the body, and gives the status and the body of the response."""
    proofs, body, has_more = header_values(scope, "leasehold-proof"), bytearray(), True
    while proofs and has_more and len(body) <= MAX_BODY_BYTES:
        event = await receive()
        if event["type"] != "http.request":
            return
        body += event.get("body", b"")
        has_more = event.get("more_body", False)
    try:
        if not proofs or len(body) > MAX_BODY_BYTES:
            status, text = 413 if proofs else 403, ""
        else:
            status, text = await answer(proofs[0].decode("latin-1"), body.decode())
    except UnicodeDecodeError:
        status, text = 400, ""
    await reply.answer(status, HEADERS, text.encode())
