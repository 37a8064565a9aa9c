"""The live rooms of chaos/live/app.py: how to run them, and how to judge what their clients have heard."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple, Self

from testbed.paths import BIN, NODE, PYTHON, ROOT

# These close codes tell a client to return, and blame no handler. `None` is a socket that broke.
RETURN_CODES = (None, 1001, 1012, 1013)


def application(language: str, binaries: Path = BIN) -> list[str | Path]:
    """The end of a command line of `up` or `dev`."""
    commands: dict[str, list[str | Path]] = {
        "python": [PYTHON, ROOT / "tests/chaos/live/app.py"],
        "node": [NODE, ROOT / "tests/chaos/live/app.mjs"],
        "rust": [binaries / "examples/live-app"],
    }
    return ["--", *commands[language]]


class Instance(NamedTuple):
    unit: str
    began_ms: int
    # How many entries its load has read.
    loaded: int

    @classmethod
    def parse(cls, text: str) -> Self:
        unit, _, numbers = text.partition("@")
        began_ms, loaded = numbers.split("+")
        return cls(unit, int(began_ms), int(loaded))


class Entry(NamedTuple):
    edit: str
    instance: Instance


def unstored(heard: Iterable[tuple[int, Entry]], log: Sequence[Entry]) -> list[tuple[int, Entry]]:
    """Those of the heard entries, each with its number from 1, that the log lacks at that number."""
    return sorted((number, entry) for number, entry in heard if number > len(log) or log[number - 1] != entry)


def late_saves(heard_instances: Iterable[Instance], log: Sequence[Entry]) -> list[tuple[Entry, Instance]]:
    """The entries that an instance has stored after a later one had loaded, each with that successor."""
    successors = {*heard_instances, *(entry.instance for entry in log)}
    return [
        (entry, successor)
        for successor in sorted(successors)
        for entry in log[successor.loaded :]
        if entry.instance.began_ms < successor.began_ms
    ]
