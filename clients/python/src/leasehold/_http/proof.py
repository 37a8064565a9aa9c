"""Keeps strangers from the application's own port under `shard-manager up`.

A gateway adds a proof to each request: `SENDER-NUMBER MAC STEM`. The MAC is an HMAC-SHA256 of the nonce `SENDER-NUMBER`,
this executor's id, the method, the path and the query. Each nonce is taken once, so a captured request can be neither
changed nor sent again. docs/internals/holder.md defines it, and `tests/proof-vectors.json` has the cases.
"""

import functools
import hashlib
import hmac
import logging
from array import array
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import quote

from .._core.responses import PROBLEM_HEADERS, problem_body
from .reply import MEMBER_HEADER, Reply
from .types import Scope

log = logging.getLogger("leasehold")

PROOF_HEADER = b"leasehold-gateway-proof"
# Requests overtake each other. One is refused only if another that is a multiple of this many numbers later has arrived
# before it, and its gateway then sends it again.
WINDOW = 16_384
# The most gateway processes whose nonces are remembered. The one that was seen first is forgotten first.
MAX_SENDERS = 1024
# The keys change only when the cluster's tokens are replaced.
MAX_KEYS = 8
SHA256_BLOCK_BYTES = 64

# By sender: for each remainder of a number by WINDOW, the least quotient that is still unused. All middleware of the
# process shares this.
_laps: dict[bytes, "array[int]"] = {}


class _Signer:
    """Computes an HMAC-SHA256 (RFC 2104) from two hashes that have read the padded key already.

    `hmac.digest` sets up OpenSSL for each message, which costs a busy server far more than the hashing.
    """

    def __init__(self, key: bytes) -> None:
        if len(key) > SHA256_BLOCK_BYTES:
            key = hashlib.sha256(key).digest()
        padded = key.ljust(SHA256_BLOCK_BYTES, b"\0")
        self._inner = hashlib.sha256(bytes(byte ^ 0x36 for byte in padded))
        self._outer = hashlib.sha256(bytes(byte ^ 0x5C for byte in padded))

    def sign(self, message: bytes) -> bytes:
        """The MAC in hexadecimal."""
        inner = self._inner.copy()
        inner.update(message)
        outer = self._outer.copy()
        outer.update(inner.digest())
        return outer.hexdigest().encode()


_signer = functools.lru_cache(MAX_KEYS)(_Signer)


def checked_paths(paths: Iterable[str]) -> frozenset[str]:
    """Checks the option `open_paths`."""
    listed = [paths] if isinstance(paths, str) else list(paths)
    are_paths = all(isinstance(it, str) and it.startswith("/") and "?" not in it and "*" not in it for it in listed)
    if isinstance(paths, str) or not are_paths:
        raise ValueError(f"open_paths must be a list of whole paths, such as ['/metrics'], not {paths!r}")
    return frozenset(listed)


def is_open(scope: Scope, open_paths: frozenset[str]) -> bool:
    path = scope.get("path", "")
    return path in open_paths or path.removeprefix(scope.get("root_path", "")) in open_paths


def is_proven(scope: Scope, keys: Sequence[bytes]) -> bool:
    """Whether the request has an unused proof. The caller has checked that it names no other executor."""
    headers = dict(scope.get("headers", ()))
    nonce, _, rest = headers.get(PROOF_HEADER, b"").partition(b" ")
    shown = rest.partition(b" ")[0]
    member = headers.get(MEMBER_HEADER, b"")
    method = scope.get("method", "GET").encode()

    for path in _paths_as_sent(scope):
        lines = b"\n".join((nonce, member, method, path, scope.get("query_string", b"")))
        for key in keys:
            if hmac.compare_digest(_signer(key).sign(lines), shown):
                return _take(nonce)
    return False


def _paths_as_sent(scope: Scope) -> Iterator[bytes]:
    """The request's path, and then that without the server's root path, which uvicorn puts before it."""
    path = (scope.get("raw_path") or quote(scope["path"]).encode()).partition(b"?")[0]
    yield path
    # Starlette adds a mount to `root_path`, and keeps the server's in `app_root_path`.
    if root := scope.get("app_root_path", scope.get("root_path")):
        yield path.removeprefix(root.encode())


def _take(nonce: bytes) -> bool:
    """Marks a nonce as used. Returns `False` if it may have been used before."""
    sender, _, number = nonce.partition(b"-")
    laps = _laps.get(sender)
    if laps is None:
        if len(_laps) == MAX_SENDERS:
            del _laps[next(iter(_laps))]
        laps = _laps[sender] = array("I", [0]) * WINDOW

    lap, slot = divmod(int(number), WINDOW)
    if lap < laps[slot]:
        return False
    laps[slot] = lap + 1
    return True


async def refuse(reply: Reply, *, is_from_gateway: bool) -> None:
    """Answers 403. A gateway is told to send the request again, since its keys may differ from ours for a moment."""
    status = 403
    headers = PROBLEM_HEADERS
    if is_from_gateway:
        _warn_once()
        status = 421
        headers = PROBLEM_HEADERS | {"leasehold-shard": "none"}

    detail = (
        "this port serves only the cluster's gateways; "
        "send the request to a unit's public port, or list its path in open_paths"
    )
    await reply.answer(status, headers, problem_body(status, "NOT_FROM_GATEWAY", detail, {}))


@functools.cache
def _warn_once() -> None:
    log.warning(
        "a gateway's request was refused for its proof; if its callers get 503, "
        "let no proxy or outer middleware change a request's method, raw path or query"
    )
