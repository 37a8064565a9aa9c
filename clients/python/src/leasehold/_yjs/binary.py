"""The numbers, strings and values of Yjs's encoding. pycrdt's decoder does not notice that its input is cut short."""

from __future__ import annotations

import json
from typing import NoReturn

MAX_NUMBER_BITS = 56

# The first byte of a value says what follows.
BYTES = 116
ARRAY = 117
OBJECT = 118
STRING = 119
INTEGER = 125
# True, false, a BigInt, the two floats, null and undefined.
FIXED_SIZES = {120: 0, 121: 0, 122: 8, 123: 8, 124: 4, 126: 0, 127: 0}


class Reader:
    """Each method raises `ValueError` for input that a Yjs client could not read."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def is_at_end(self) -> bool:
        return self._at == len(self._data)

    def byte(self) -> int:
        try:
            byte = self._data[self._at]
        except IndexError:
            raise ValueError("it is cut short") from None
        self._at += 1
        return byte

    def number(self) -> int:
        # This repeats `byte`, because most of a load's time is spent here.
        data = self._data
        at = self._at
        number = 0
        shift = 0
        try:
            while (byte := data[at]) >= 0x80:
                number |= (byte & 0x7F) << shift
                at += 1
                shift += 7
                if shift == MAX_NUMBER_BITS:
                    raise ValueError("a number is too long")
        except IndexError:
            raise ValueError("it is cut short") from None

        self._at = at + 1
        return number | byte << shift

    def sized(self) -> bytes:
        """Bytes that follow their length."""
        return self._take(self.number())

    def text(self) -> str:
        return self.sized().decode()

    @property
    def position(self) -> int:
        return self._at

    def since(self, position: int) -> bytes:
        """What was read from `position` on."""
        return self._data[position : self._at]

    def skip_value(self) -> None:
        """Checks one JavaScript value."""
        tag = self.byte()
        if tag == STRING:
            self.text()
        elif tag == INTEGER:
            self.number()
        elif tag == BYTES:
            self.sized()
        elif tag in (ARRAY, OBJECT):
            for _ in range(self.number()):
                if tag == OBJECT:
                    self.text()
                self.skip_value()
        elif tag in FIXED_SIZES:
            self._take(FIXED_SIZES[tag])
        else:
            raise ValueError(f"a value has the unknown type {tag}")

    def _take(self, count: int) -> bytes:
        start = self._at
        self._at += count
        if self._at > len(self._data):
            raise ValueError("it is cut short")
        return self._data[start : self._at]


def parse_json(text: str) -> object:
    """Accepts only what JavaScript does."""
    return json.loads(text, parse_constant=_refuse_constant)


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def write_number(out: bytearray, number: int) -> None:
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)


def write_sized(out: bytearray, data: bytes) -> None:
    write_number(out, len(data))
    out += data
