"""The messages of `y-websocket`. Each is a header, and as a rule bytes that follow their length."""

from __future__ import annotations

from enum import Enum

from .binary import Reader, write_sized


class Header(Enum):
    STATE_VECTOR = b"\0\0"
    """Asks for all that its sender lacks."""
    MISSING_UPDATES = b"\0\1"
    """Answers a state vector."""
    UPDATE = b"\0\2"
    PRESENCE = b"\1"
    DENIED = b"\2\0"
    """Only a server sends it. Its body is a reason."""
    PRESENCE_QUERY = b"\3"
    """It has no body."""


def write_message(header: Header, body: bytes) -> bytes:
    out = bytearray(header.value)
    write_sized(out, body)
    return bytes(out)


def read_message(data: str | bytes) -> tuple[Header, bytes]:
    """Raises `ValueError` unless a client may send `data`."""
    if isinstance(data, str):
        raise ValueError("it is text")  # noqa: TRY004 - a client has sent it

    reader = Reader(data)
    if reader.byte() == 0:
        reader.byte()
    header = Header(reader.since(0))
    body = b"" if header is Header.PRESENCE_QUERY else reader.sized()
    if not reader.is_at_end:
        raise ValueError("more bytes follow its end")
    return header, body
