"""Reads the places of a request that can hold a key, as the gateway does. `tests/key-vectors.json` has the cases."""

from collections.abc import Iterator
from urllib.parse import quote, unquote, unquote_to_bytes

from .types import Scope

KEY_HEADER = "leasehold-key"


class BadKey(ValueError):
    """The request is answered with 400 and this message."""


def header_values(scope: Scope, name: str) -> list[bytes]:
    """The distinct values of the header `name`, which is in lower case. A proxy may repeat a header unchanged."""
    wanted = name.encode()
    return list({value: None for found, value in scope.get("headers", ()) if found == wanted})


def one_key(field: str, values: list[bytes], *, decode: bool = True) -> str | None:
    """The key among the `values` of `field`, or `None` if all of them are empty.

    Several values raise `BadKey`, even if one is empty, because frameworks differ in which one they take.
    """
    if not any(values):
        return None
    if len(values) > 1:
        raise BadKey(f"the request has {len(values)} values of {field}; expected one key")
    try:
        return (unquote_to_bytes(values[0]) if decode else values[0]).decode()
    except UnicodeDecodeError:
        raise BadKey(f"{field}: the key is not percent-encoded UTF-8") from None


def gateway_key(scope: Scope) -> str | None:
    """The key in `Leasehold-Key`, by which a gateway has routed the request."""
    return one_key(KEY_HEADER, header_values(scope, KEY_HEADER))


def raw_path(scope: Scope) -> bytes:
    """The request's path as it was sent, without its query."""
    target: bytes = scope.get("raw_path") or quote(scope["path"]).encode()
    return target.partition(b"?")[0]


def paths(scope: Scope) -> Iterator[list[bytes]]:
    """Yields up to three readings of the request's path, each as a list of segments.

    They are the path below the server's root path, the whole path, and the path below a mount.
    """
    # In the raw path, a slash within the key is still encoded.
    whole = raw_path(scope).split(b"/")
    mount = scope.get("root_path", "")
    # Starlette adds a mount to `root_path`, and keeps the server's in `app_root_path`.
    for root in dict.fromkeys((scope.get("app_root_path", mount), "", mount)):
        above = root.rstrip("/").split("/")
        if [unquote(segment) for segment in whole[: len(above)]] == above:
            yield [b"", *whole[len(above) :]]
