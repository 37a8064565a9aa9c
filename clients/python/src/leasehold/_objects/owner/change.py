"""What one commit writes."""

from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ..._core.channel import Message
from ..definitions.definition import Encoded
from .cache import NO_LOGS
from .draft import Collection, Draft

# The parts of an object are its state, and each of its logs and maps.
Part = Collection
STATE: Part = ("state", "")


@dataclass(slots=True)
class Change:
    """The change of one turn, or of several that share a commit."""

    # The new state, or `None` if the state is not written.
    data: Encoded | None = None
    sets_alarm: bool = False
    alarm: int | None = None
    deletes: bool = False
    draft: Draft | None = None
    idempotency_key: str | None = None
    # The method and the path of the HTTP request that the idempotency key belongs to.
    request_line: str | None = None
    result: str = ""
    # The runs of methods that the commit completes, with their outcomes.
    runs: list[Message] | None = None
    # Whether a turn has changed the state. `data` is also set if the row is merely created or migrated.
    changes_state: bool = False
    # Whether a turn has called `delete`. `deletes` is set only if there was a row to delete.
    calls_delete: bool = False
    # Whether a turn has called `erase`. That needs a commit even if there was no row.
    erases: bool = False
    # What `unpublished_parts` returns once turns were merged in, since the draft does not say whose events it has.
    _unpublished: set[Part] | None = None

    @property
    def events(self) -> Sequence[str]:
        return () if self.draft is None else self.draft.events

    def parts(self) -> set[Part]:
        """The parts of the object that have changed."""
        parts = set() if self.draft is None else set(self.draft.entries)
        if self.changes_state:
            parts.add(STATE)
        return parts

    def unpublished_parts(self) -> set[Part]:
        """The parts that were changed by a turn which has published no event."""
        if self._unpublished is not None:
            return self._unpublished
        return set() if self.events else self.parts()

    def is_empty(self, alarm: int | None) -> bool:
        """Whether the change sends nothing, and leaves an object whose alarm is `alarm` as it is."""
        if self.deletes or self.erases:
            return False
        return self.data is None and not self.draft and (not self.sets_alarm or self.alarm == alarm)

    def add(self, later: "Change") -> None:
        """Merges in the next turn's change.

        If both together exceed the limits of one commit, it merges nothing and raises `OverflowError`.
        """
        unpublished = self.unpublished_parts() | later.unpublished_parts()
        if self.draft is None:
            self.draft = later.draft
        elif later.draft is not None:
            self.draft.add(later.draft)
        self._unpublished = unpublished
        self.changes_state |= later.changes_state
        self.calls_delete |= later.calls_delete
        self.erases |= later.erases
        if later.data is not None:
            self.data = later.data
        if later.sets_alarm:
            self.sets_alarm = True
            self.alarm = later.alarm
        if later.deletes:
            self.deletes = True
            self.data = None
            self.sets_alarm = False
            self.alarm = None
            if self.draft is not None:
                self.draft.keep_messages()

    def logs_after(self, logs: Mapping[str, int]) -> Mapping[str, int]:
        if self.deletes:
            return NO_LOGS
        return {**logs, **self.draft.logs} if self.draft and self.draft.logs else logs

    def add_fields(self, commit: Message) -> int:
        """Adds the change to the line `commit`, and returns roughly how many bytes that adds."""
        size = len(self.data or "") + len(self.result)
        if self.deletes:
            commit["delete"] = True
        if self.erases:
            commit["erase"] = True
        if isinstance(self.data, str):
            commit["json"] = self.data
        elif self.data is not None:
            commit["bytes"] = b64encode(self.data).decode()
        if self.sets_alarm:
            commit["alarm"] = self.alarm
        if self.idempotency_key is not None:
            commit["idempotency_key"] = self.idempotency_key
            commit["result"] = self.result
        if self.request_line is not None:
            commit["request_line"] = self.request_line

        if self.draft:
            self.draft.add_fields(commit)
            size += self.draft.bytes
        if self.runs:
            commit["runs"] = self.runs
            size += sum(len(run["outcome"]) for run in self.runs)
        return size
