"""Finds and freezes the processes of pods. The node has its own /proc, so no other process is in reach."""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

from testbed.processes import signal_each


def _having(file: str, entry: str) -> set[int]:
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just ended.
            if entry.encode() in (process / file).read_bytes().split(b"\0"):
                found.add(int(process.name))
    return found


def with_argument(argument: str) -> set[int]:
    return _having("cmdline", argument)


def of_pod(name: str) -> set[int]:
    found = _having("environ", f"POD_NAME={name}")
    assert found, f"{name} has no process"
    return found


def container_of(pid: int) -> str:
    return Path(f"/proc/{pid}/cpuset").read_text().strip().rpartition("/")[2]


def handles_sigterm(pid: int) -> bool:
    mask = Path(f"/proc/{pid}/status").read_text().partition("SigCgt:")[2].split()[0]
    return bool(int(mask, 16) >> (signal.SIGTERM - 1) & 1)


@contextlib.contextmanager
def frozen(*pids: int) -> Iterator[None]:
    signal_each(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        signal_each(pids, signal.SIGCONT)
