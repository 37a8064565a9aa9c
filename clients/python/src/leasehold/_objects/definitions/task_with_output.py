"""The definition of a task that emits items, which any process can read."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, Generic, TypeVar, TypeVarTuple

from ..._core.errors import InvalidOption
from ..caller.calls import before_sending
from ..caller.feeds import Following, checked_cursor
from ..caller.output import OutputReader, OutputSource, output_field
from ..caller.remote import RemoteObject
from ..caller.requests import DEFAULT_TIMEOUT_S
from ..owner.turn import Turn
from ..ranges import MAX_NUMBER, Named
from .definition import Definition
from .task import TaskDefinition, TaskOptions

Arguments = TypeVarTuple("Arguments")
V = TypeVar("V")


class TaskWithOutput(TaskDefinition[*Arguments], Generic[V, *Arguments]):
    """A task whose items have the type `V`. `Kind.task` makes it if it is given `output`."""

    def __init__(
        self,
        kind: Definition,
        name: str,
        function: Callable[..., Any],
        options: TaskOptions,
        at: Callable[[str], RemoteObject[Any]],
    ) -> None:
        super().__init__(kind, name, function, options)
        self._at = at

    def start(  # type: ignore[override]  # The base method returns None, so its callers ignore the id.
        self,
        turn: Turn[Any],
        /,
        *arguments: *Arguments,
        after: timedelta | None = None,
        at: datetime | None = None,
        name: str | None = None,
    ) -> str:
        """Like `TaskDefinition.start`, and returns the task's id. The output exists once the turn has committed.

        Args:
            turn: A turn on an object of the task's kind.
            *arguments: The function's arguments after its `Task`. Their JSON may be at most 1 MiB.
            after: Delays the task by this duration.
            at: Delays it until this time.
            name: A name by which `output` and `Turn.cancel` find the task. The new task replaces this object's earlier
                task or timer of that name.
        """
        task_id = str(1 + secrets.randbelow(MAX_NUMBER))
        send = self._send(turn, arguments) | {"id": task_id}
        turn._add_send(send, after, at, name, self._announcement["keep_output_ms"])
        return task_id

    def output(
        self, key: str, /, *, name: str | None = None, id: str | None = None, after: str | None = None
    ) -> OutputReader[V]:
        """Reads the output of one task, and yields each item once and in order.

        It also yields a restart event when another attempt begins, and an end event when the task has ended.

        It waits through moves and outages. Raises `NotFound` if there is no such output, or if a different task
        function has written it. Raises `CursorLost` if the output that the cursor points into is gone. When this
        process stops, it raises `NotRun` with the code `UNREACHABLE`.

        Read on the event loop on which the process has joined or connected. As HTTP responses, `NotFound` is a 404, and
        `CursorLost` a 410.

        A cancelled attempt's buffered items are dropped, and its output can stay about 12 minutes beyond `keep_output`.
        If an operator retries a failed task, its events follow the end, and only a new reader gets them.

        Args:
            key: The key of the task's object.
            name: Selects the task that was last started under this name. With `after`, reading continues in the
                cursor's task, even if a newer task has taken the name.
            id: What `start` has returned. Give either this or `name`.
            after: The cursor of an earlier event. Without one, it begins with the first item of the latest attempt.
        """
        owner = self._at(key)
        with before_sending():
            line = owner._line("follow", DEFAULT_TIMEOUT_S) | {"task": self.name, "output": output_field(name, id)}
        source = OutputSource(line, self._items(key))
        requests = owner._requests()
        cursor = checked_cursor(after)
        return OutputReader(Following(requests, source, after=cursor, last=None, raise_on_stop=True))

    def _items(self, key: str) -> Named:
        return Named(f"{self._kind.name} {key!r}", "output", self.name, self._options.output, None)

    def _check_types(self) -> None:
        super()._check_types()
        try:
            self._items("")
        except TypeError as error:
            raise InvalidOption(f"{self}: {error}") from error
