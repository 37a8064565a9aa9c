"""Records one instance for the operator's page: how its steps end, its connections, and why it ends."""

from ..owner.figures import Figures, Tally
from .closing import DELETED, HELD, MOVED, STALE, Close, is_refusal

# The page's names for the steps that the log calls otherwise.
STEP_NAMES = {"a spawned task": "run", "a clean-up": "clean-up", "waiting for a turn": "save"}


class Record:
    def __init__(self, figures: Figures, kind: str, key: str) -> None:
        self._figures = figures
        self._kind = kind
        self._key = key
        # Why the instance ends, if a step has caused that. With the cause "failed" comes that step and its error.
        self._cause: str | None = None
        self._failure: tuple[str, BaseException] | None = None
        figures.count_live(kind, key, instances=1)

    def count_connections(self, more: int) -> None:
        self._figures.count_live(self._kind, self._key, connections=more)

    def succeeded(self, step: str) -> None:
        self._tally(step).succeeded += 1

    def raised(self, step: str, error: BaseException, close: Close) -> None:
        """`step` has raised `error`, and its connections get `close`. A move is not counted."""
        if is_refusal(close):
            self._tally(step).rejected += 1
        elif close is not MOVED:
            self._tally(step).fail(self._key, error)

    def raised_fatally(self, step: str, error: BaseException, close: Close) -> None:
        """Like `raised`, for an error that ends the instance. The first such error is the cause of that end."""
        self.raised(step, error, close)
        if self._cause is not None:
            return

        if is_refusal(close):
            self._cause = "refused"
        elif close is MOVED:
            self._cause = "moved"
        else:
            self._cause = "failed"
            self._failure = (STEP_NAMES.get(step, step), error)

    def ended(self, close: Close, *, is_shard_leaving: bool) -> None:
        if self._cause is not None:
            cause = self._cause
        elif close is DELETED:
            cause = "deleted"
        elif close is HELD:
            cause = "refused"
        elif is_shard_leaving:
            cause = "moved"
        else:
            cause = "stale" if close is STALE else "idle"

        self._figures.note_end(self._kind, self._key, cause, self._failure)
        self._figures.count_live(self._kind, self._key, instances=-1)
        # The error's traceback refers to the instance.
        self._failure = None

    def _tally(self, step: str) -> Tally:
        return self._figures.tallies[self._kind, STEP_NAMES.get(step, step)]
