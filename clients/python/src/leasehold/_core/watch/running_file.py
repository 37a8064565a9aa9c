"""The file through which the holder sees a blocked or crashed process. docs/internals/holder.md has its layout."""

import mmap
import os
import threading

FILE_BYTES = 32 * 1024
IS_MARKED_AT = 1
MARK_AT = 2
SAMPLE_AT = 8 * 1024
SET, CLEARED = b"+-"


class RunningFile:
    """It is mapped into memory, so a mark costs no system call. While it is closed, writes do nothing."""

    __slots__ = ("_memory", "is_off_main_thread", "is_open", "mark", "shows_exit")

    _memory: mmap.mmap

    def __init__(self) -> None:
        self.is_open = False
        self.is_off_main_thread = False
        # The JSON text of the mark, while that is set.
        self.mark: str | None = None
        # Whether the marked code does not run any more, but has raised `SystemExit`.
        self.shows_exit = False

    def open(self, path: str) -> None:
        """Maps the holder's file, and removes its name. Call it on the event loop.

        Raises `OSError`, or `ValueError` if the file is too short.
        """
        descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
        try:
            self._memory = mmap.mmap(descriptor, FILE_BYTES)
        finally:
            os.close(descriptor)
        os.unlink(path)
        self.is_open = True
        self.is_off_main_thread = threading.current_thread() is not threading.main_thread()

    def close(self) -> None:
        """Leaves the content as it is. The memory stays mapped, because the sampler's thread may be writing."""
        self.is_open = False

    def set_mark(self, mark: str) -> None:
        """Call it only while no mark is set."""
        if self.is_open and self._write_line(mark, MARK_AT, SAMPLE_AT):
            self._memory[IS_MARKED_AT] = SET
            self.mark = mark

    def clear_mark(self) -> None:
        self.mark = None
        if self.is_open:
            self._memory[IS_MARKED_AT] = CLEARED

    def set_sample(self, sample: str) -> None:
        if self.is_open:
            self._write_line(sample, SAMPLE_AT, FILE_BYTES)

    def _write_line(self, text: str, start: int, limit: int) -> bool:
        """Returns whether the line has fitted."""
        line = f"{text}\n".encode("utf-8", "replace")
        end = start + len(line)
        if end <= limit:
            self._memory[start:end] = line
        return end <= limit
