"""Logs what goes wrong in the live objects of one kind.

Stock clients return at once, and a crowd of them fails alike. So the lines of each cause have a bounded rate.
"""

import logging
import math
from collections import defaultdict
from dataclasses import dataclass

from ..._core.clock import now
from ..._core.errors import LeaseholdError
from ..definitions.definition import Definition
from ..errors import ObjectError, is_too_large
from .closing import MOVED, NOT_ROUTED, STALE, TOO_LARGE, TOO_SLOW, UNAVAILABLE, Close, is_refusal

log = logging.getLogger("leasehold")

# Each cause has at most so many lines in so many seconds.
MAX_LINES = 10
WINDOW_S = 10.0
SNAPSHOT_SKIPPED = "a snapshot is skipped, so the document's log goes on growing"
SAVE_ADVICE = "refuse such a change in message, or lower max_message_bytes"


@dataclass(slots=True)
class Window:
    """The recent lines of one cause."""

    began: float = -math.inf
    lines: int = 0
    left_out: int = 0


class Reporter:
    def __init__(self, kind: Definition) -> None:
        self._kind = kind
        self._windows: defaultdict[str, Window] = defaultdict(Window)

    def failed(self, key: str, step: str, error: BaseException, close: Close) -> None:
        """`step` has raised `error`, and its connections get `close`. A refusal or a move is no failure."""
        if close is MOVED or is_refusal(close):
            return

        if close in (UNAVAILABLE, STALE) and isinstance(error, LeaseholdError):
            self._log(logging.WARNING, step, key, f"{step} failed with {error.code}: {error}")
        elif step == "save" and isinstance(error, ObjectError) and is_too_large(error):
            self._log(logging.ERROR, step, key, f"save failed: {error.message}; {SAVE_ADVICE}")
        else:
            self._log(logging.ERROR, step, key, f"{step} failed", error)

    def obsolete(self, key: str, cause: str) -> None:
        cure = "to keep it, add the handler reload, or publish the change of a log or map that it only reads to event"
        self._log(logging.WARNING, "obsolete", key, f"the instance ends, because {cause}; {cure}")

    def snapshot_skipped(self, key: str, error: BaseException) -> None:
        self._log(logging.WARNING, "snapshot", key, SNAPSHOT_SKIPPED, error)

    def snapshot_incomplete(self, key: str) -> None:
        why = "it could lack an update, unless the model has an is_complete that returns True"
        self._log(logging.WARNING, "snapshot", key, f"{SNAPSHOT_SKIPPED}: {why}")

    def save_unknown(self, key: str) -> None:
        self._log(logging.WARNING, "unknown", key, "a save may not have been stored, so the instance ends")

    def stop_overdue(self, key: str, seconds: float) -> None:
        text = f"the instance has not stopped within {seconds:g} s, so it ends at once"
        self._log(logging.ERROR, "overdue", key, text)

    def too_large(self, key: str, size: int, limit: int) -> None:
        self._closed(key, TOO_LARGE, f"it has {size} bytes, and max_message_bytes is {limit}")

    def too_slow(self, key: str) -> None:
        self._closed(key, TOO_SLOW, "to send much, await connection.drain() between the parts")

    def socket_failed(self, key: str, error: BaseException) -> None:
        if isinstance(error, OSError):
            log.debug("%s %r: a socket is broken: %r", self._kind.name, key, error)
        else:
            self._log(logging.ERROR, "socket", key, "a live object's socket has failed", error)

    def not_routed(self) -> None:
        if self._kind.rules.is_first_warning("routed without key"):
            log.error("%s: a live object is refused: %s", self._kind.name, NOT_ROUTED.reason)

    def cancel_ignored(self, step: str) -> None:
        if self._kind.rules.is_first_warning("cancel in a load"):
            why = f"that does nothing now, and fails the {step} once the object is stored; cancel in save"
            log.warning("%s: %s has called cancel, but may only read; %s", self._kind.name, step, why)

    def _closed(self, key: str, close: Close, detail: str) -> None:
        text = f"a connection is closed with {close.code}, because {close.reason}; {detail}"
        self._log(logging.WARNING, close.reason, key, text)

    def _log(self, level: int, cause: str, key: str, text: str, error: BaseException | None = None) -> None:
        window = self._windows[cause]
        if now() >= window.began + WINDOW_S:
            window.began = now()
            window.lines = 0
        if window.lines >= MAX_LINES:
            window.left_out += 1
            return

        if window.left_out:
            text += f" ({window.left_out} such lines were left out)"
        window.lines += 1
        window.left_out = 0
        log.log(level, "%s %r: %s", self._kind.name, key, text, exc_info=error)
