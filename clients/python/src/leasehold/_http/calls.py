"""Serves the reserved path at which other processes call and read this one's objects.

The middleware only passes each request's body and its proof to the holder. The proof is a header that shows that the
sender knows the secret which the service's processes share for calls. The holder checks the proof.
"""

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
    """Answers one request. `answer` takes the proof and the body, and gives the status and the body of the response."""
    proofs = header_values(scope, "leasehold-proof")
    body = bytearray()
    has_more = True
    while proofs and has_more and len(body) <= MAX_BODY_BYTES:
        event = await receive()
        if event["type"] != "http.request":
            return
        body += event.get("body", b"")
        has_more = event.get("more_body", False)

    if not proofs:
        await reply.answer(403, HEADERS, b"")
        return
    if len(body) > MAX_BODY_BYTES:
        await reply.answer(413, HEADERS, b"")
        return

    try:
        status, text = await answer(proofs[0].decode("latin-1"), body.decode())
    except UnicodeDecodeError:
        status = 400
        text = ""
    await reply.answer(status, HEADERS, text.encode())
