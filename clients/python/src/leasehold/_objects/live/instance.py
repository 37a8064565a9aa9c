"""The life of one instance: it loads, runs, stops and ends.

An instance stops when it has been unused for a while, when a hand-over begins, or when `event` or a spawned task fails.
It then handles the input that it has, saves, closes its connections, and saves once more. A failure of one of its
turns, or half the grace, ends it at once in any stage.

An instance is obsolete when a commit has made its model wrong. It then handles nothing more, and ends as soon as its
unsaved changes are stored. After a delete, they are dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._core.callbacks import is_failure
from ..._core.caller import Caller, current
from ..._core.errors import LeaseholdError
from ..._core.interface import HeldShard
from ..._core.scope import Changes
from ..._core.tasks import start_task
from ..._core.watch.work import Work, current_work
from ..errors import MethodError, is_too_large
from ..owner.access import Access
from ..values.binary import BYTES, from_json_with_bytes
from ..values.json import size_of
from .budget import Budget
from .closing import DELETED, FAILED, MOVED, STALE, Close
from .connection import Connection
from .document import Document
from .gate import RECEIVER_BYTES, Gate
from .handlers import HandlerRun, run_plain_handler, running
from .model import Live, LiveDefinition
from .pump import Pump
from .record import Record
from .saver import Saver
from .sockets import Data

if TYPE_CHECKING:
    from ..owner.store import Store

# After its end, an instance waits this long for its connections' last handlers, and then as long for its clean-ups.
WIND_DOWN_S = 1.0
# Outside a hand-over, an orderly end may take this much longer than a save's retries.
STOP_S = 30.0
# How often an unused instance looks whether its document's chores are done.
CHORES_POLL_S = 0.05


class Stage(Enum):
    LOADING = auto()
    RUNNING = auto()
    STOPPING = auto()
    OBSOLETE = auto()
    ENDED = auto()


class ShardEntry(Access):
    """An instance's entry of its shard. It keeps the object in the cache, and makes a hand-over wait."""

    def __init__(self, instance: Instance) -> None:
        super().__init__(instance.store, instance.assignment, instance.definition.kind, instance.key, stays=True)
        self._instance = instance
        self._is_open = True
        self.assignment.begin_work()
        # The instance's code runs as a caller that is inside the shard, so that a hand-over admits its calls.
        self.caller = Caller()
        self.caller.held.append(self.assignment)

    def wake(self) -> None:
        """A hand-over has begun."""
        self._instance.stop(MOVED)

    def cancel(self) -> None:
        """Half the grace has passed, or the lease is over."""
        self._instance.end(MOVED)
        self.close()

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            super().close()
            self.caller.held.remove(self.assignment)
            self.assignment.end_work()


class Instance:
    # This is set when the load begins.
    model: Live[Any]

    def __init__(
        self, store: Store, assignment: HeldShard, definition: LiveDefinition, key: str, not_before: float
    ) -> None:
        """Begins to load at the time `not_before`."""
        self.store = store
        self.assignment = assignment
        self.definition = definition
        self.reporter = definition.reporter
        self.record = Record(store.figures, definition.kind.name, key)
        self.key = key
        self.stage = Stage.LOADING
        self.changes = Changes()
        # Why the instance has ended, for a `use` that waited for its load.
        self.error: LeaseholdError | None = None
        # Whether the clean-ups are over, so that the key's next instance may begin.
        self._is_gone = False
        self._has_failed = False

        self._entry = ShardEntry(self)
        # The context begins empty, so that nothing of the first request stays.
        self._context = Context()
        self._context.run(current.set, self._entry.caller)
        self._own_work = store.work(definition.kind.name, key, "a task or timer", "live")
        self._context.run(current_work.set, self._own_work)

        self.gate: Gate = Gate(store.membership, assignment, self._context, lambda: self.budget.grant())
        self.gate.waits_for_saves = definition.save_delay is None
        self._saver: Saver = Saver(self)
        self.budget: Budget = Budget(self.gate, self._saver.changes.notify)

        # The connections whose handlers have not all run, and those of them that the model sees.
        self._connections: dict[Connection[Any], None] = {}
        self.listed: dict[Connection[Any], None] = {}
        # The sockets that are open. One may be waiting for its close in the gate after its handlers have run.
        self._pumps: set[Pump] = set()
        self._uses = 0
        # Whether `event` has failed. No later event is handed on then, so that nobody sees a gap.
        self._has_missed_event = False
        self._idle_timer: asyncio.TimerHandle | None = None
        self._clean_ups: list[Callable[[], object]] = []
        self._is_cleaning_up = False
        # The tasks that are cancelled at the end.
        self._spawned: set[asyncio.Task[object]] = set()
        self._saving = self._start_spawned(self._saver.run(not_before))

    def __str__(self) -> str:
        return str(self._entry.cached)

    @property
    def has_ended(self) -> bool:
        return self.stage is Stage.ENDED

    @property
    def is_running(self) -> bool:
        return self.stage is Stage.RUNNING

    @property
    def is_obsolete(self) -> bool:
        return self.stage is Stage.OBSOLETE

    @property
    def has_uses(self) -> bool:
        return self._uses > 0

    @property
    def takes_arrivals(self) -> bool:
        return self.stage in (Stage.LOADING, Stage.RUNNING)

    @property
    def waits_for_caller(self) -> bool:
        """Whether the running code is this instance's own, and an orderly end has begun that may wait for it."""
        caller = self._entry.caller
        return not self.takes_arrivals and current.get() is caller and self.assignment in caller.held

    def work(self, step: str) -> Work:
        """One call of the model's code. The tasks and timers that it leaves behind are the instance's."""
        # Events, for example, cannot wait for the heartbeat, because they must precede the key's next turn.
        self.store.heartbeat.send_if_overdue()
        own = self._own_work
        return Work(own.file, own.kind, own.key, step, "live", own)

    def start_task(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Runs `work` in the instance's context. The task may outlive the instance."""
        task = start_task(work, self._context.copy())
        tasks = self.store.live.tasks
        tasks.add(task)
        task.add_done_callback(tasks.remove, context=self._context)
        return task

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Runs a task of the model."""
        if self.has_ended:
            work.close()
        else:
            self._start_spawned(work).add_done_callback(self._count_success, context=self._context)

    def _count_success(self, task: asyncio.Task[object]) -> None:
        # A task that runs until the instance ends has done its work.
        if task.cancelled() or task.exception() is None:
            self.record.succeeded("a spawned task")

    def _start_spawned(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        task = self.start_task(work)
        self._spawned.add(task)
        task.add_done_callback(self._spawned_task_ended, context=self._context)
        return task

    def _spawned_task_ended(self, task: asyncio.Task[object]) -> None:
        self._spawned.remove(task)
        error = None if task.cancelled() else task.exception()
        if error is None:
            return

        self.reporter.failed(self.key, "a spawned task", error, FAILED)
        self.record.raised_fatally("a spawned task", error, FAILED)
        if self.has_ended:
            return

        self.count_failure()
        if self.stage is Stage.LOADING:
            self.end(FAILED, MethodError(type(error).__name__, str(error), too_large=is_too_large(error)))
        else:
            self.stop(FAILED)

    def count_failure(self) -> None:
        """Makes the key's next instance back off. Several tasks may fail together, so an instance counts once."""
        if not self._has_failed:
            self._has_failed = True
            self.store.live.back_off.note_failure((self.definition, self.key))

    async def serve(self, pump: Pump, value: object) -> None:
        """Makes a connection of a socket, and returns when that socket has closed."""
        connection = Connection(self, pump, value)
        self._connections[connection] = None
        self._pumps.add(pump)
        self.note_progress()
        if self.stage is Stage.RUNNING:
            self._begin(connection)

        try:
            await pump.run()
        finally:
            self._pumps.remove(pump)

    def _begin(self, connection: Connection[Any]) -> None:
        """Lets a connection in, unless the object is a deleted document: its client would bring its copy back."""
        if self._saver.was_deleted and self._entry.cached.data is None:
            connection._dismiss()
            self.remove(connection)
            connection._pump.close(DELETED)
        else:
            connection._begin()

    def enlist(self, connection: Connection[Any]) -> None:
        self.listed[connection] = None
        self.definition.connections += 1
        self.record.count_connections(1)

    def unlist(self, connection: Connection[Any]) -> None:
        if connection in self.listed:
            del self.listed[connection]
            self.definition.connections -= 1
            self.record.count_connections(-1)

    def remove(self, connection: Connection[Any]) -> None:
        """Forgets a connection for which no further handler will run."""
        self.unlist(connection)
        self._connections.pop(connection, None)
        self.note_progress()

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keeps the instance from being idle, and makes a stop wait."""
        self._uses += 1
        self.note_progress()
        try:
            yield
        finally:
            self._uses -= 1
            self.note_progress()

    def note_progress(self) -> None:
        """Call it after each change of the connections or the uses."""
        if self.stage is Stage.RUNNING:
            self._watch_idleness()
        elif self.stage is not Stage.LOADING:
            self.changes.notify()

    def _watch_idleness(self) -> None:
        if self._connections or self._uses:
            self._cancel_idle_timer()
        elif self._idle_timer is None:
            loop = self.store.membership.loop
            self._idle_timer = loop.call_later(self.definition.idle, self._on_idle, context=self._context)

    def _on_idle(self) -> None:
        self._saver.want_snapshot()
        self._stop_after_chores()

    def _stop_after_chores(self) -> None:
        """A document that is only ever opened briefly must get its snapshots too."""
        if self._saver.is_tidying:
            loop = self.store.membership.loop
            self._idle_timer = loop.call_later(CHORES_POLL_S, self._stop_after_chores, context=self._context)
        else:
            self.stop(MOVED)

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None

    def changed(self) -> None:
        if not self.definition.has("save"):
            raise TypeError(f"changed() needs a save, and {self.definition.model.__name__} has none")
        if not self.has_ended:
            self._note_change()

    @property
    def document(self) -> Document | None:
        return self._saver.document

    def store_update(self, update: object) -> None:
        document = self.document
        if not self.has_ended and document is not None and document.store(update):
            self._note_change()

    def _note_change(self) -> None:
        self._saver.changed()
        run = running.get()
        if run is not None and run.step == "message" and run.connection and run.connection._instance is self:
            self._saver.authors.add(run.connection._pump)

    def send(self, receivers: list[Connection[Any]], data: Data) -> None:
        if isinstance(data, BYTES):
            data = bytes(data)
        elif not isinstance(data, str):
            raise TypeError(f"a message must be str or bytes, not {type(data).__name__}")

        if receivers:
            size = size_of(data)
            release = partial(_write_to_all, receivers, data, size, running.get())
            self.gate.add(release, size + RECEIVER_BYTES * len(receivers))

    def hand_on_events(self, events: Sequence[str]) -> None:
        """Gives the JSON texts of committed events to the model."""
        for text in events:
            self._context.copy().run(self._hand_on_event, text)

    def _hand_on_event(self, text: str) -> None:
        if self._has_missed_event:
            return

        running.set(HandlerRun("event"))
        if not self.definition.has("event"):
            self.send(list(self.listed), text)
            return

        try:
            run_plain_handler(self.work("event"), self.model.event, from_json_with_bytes(text))
        except BaseException as error:
            if not is_failure(error):
                raise
            # The error must not fail the turn that has published.
            self.reporter.failed(self.key, "event", error, FAILED)
            self.record.raised_fatally("event", error, FAILED)
            self._has_missed_event = True
            self.count_failure()
            self.stop(FAILED)
        else:
            self.record.succeeded("event")

    def end_after_delete(self, events: Sequence[str]) -> None:
        """Hands on the events of a turn that deletes the object, and ends once what may still leave has left."""
        if self.definition.has("event"):
            self.hand_on_events(events)
            self.end_without_save(DELETED)
        else:
            self._give_up_saver()
            self.gate.after_step(partial(self._end_with_events, events))

    def _end_with_events(self, events: Sequence[str]) -> None:
        # Unsaved changes will never be stored. A handler's messages may show them, but the events themselves cannot.
        self.gate.give_up_saving()
        self.hand_on_events(events)
        self.gate.release_newest()
        self.end(DELETED)

    def end_without_save(self, close: Close) -> None:
        """Saves nothing more, and ends when the end of the step has shown which output may still leave."""
        self._give_up_saver()
        self.gate.after_step(partial(self.end, close))

    def _give_up_saver(self) -> None:
        self._become_obsolete()
        self._stop_observing()
        self._saving.cancel()

    def end_after_save(self, cause: str) -> None:
        """Ends once the unsaved changes are stored, because another turn has made the model stale."""
        if self.is_obsolete or self.has_ended:
            return

        self.reporter.obsolete(self.key, cause)
        self._become_obsolete()
        # With a delay of saves, the output of this step must still leave at once.
        self.gate.after_step(self._save_and_end)

    def _save_and_end(self) -> None:
        if self.has_ended:
            return

        self.gate.waits_for_saves = True
        self._saver.changes.notify()
        self._start_spawned(self._end_when_saved())

    async def _end_when_saved(self) -> None:
        await self.gate.passed()
        self.end(STALE)

    def _become_obsolete(self) -> None:
        if self.has_ended:
            return

        self.stage = Stage.OBSOLETE
        self._cancel_idle_timer()
        for connection in self._connections:
            connection._pump.drop_input()

    def _stop_observing(self) -> None:
        if self._entry.cached.observer is self._saver:
            self._entry.cached.observer = None

    def begin_running(self) -> None:
        if self.has_ended:
            return

        self.stage = Stage.RUNNING
        for connection in list(self._connections):
            self._begin(connection)
        self.changes.notify()
        self.note_progress()
        if self.assignment.ending:
            self.stop(MOVED)

    def stop(self, close: Close) -> None:
        """Begins an orderly end. An instance that is loading notices a hand-over when it has loaded."""
        if self.stage is Stage.RUNNING:
            self._stop_input()
            self.gate.waits_for_saves = True
            self._start_spawned(self._stop_in_time(close))
        self._saver.changes.notify()

    def _stop_input(self) -> None:
        self.stage = Stage.STOPPING
        self._cancel_idle_timer()
        for connection in self._connections:
            connection._pump.stop_input()

    async def _stop_in_time(self, close: Close) -> None:
        """The key's next instance waits for this one, so a `use` that never returns would block the key."""
        limit = STOP_S + self.definition.retry
        try:
            async with asyncio.timeout(None if self.assignment.ending else limit):
                await self._stop(close)
        except TimeoutError:
            self.reporter.stop_overdue(self.key, limit)
            self.end(close)

    async def _stop(self, close: Close) -> None:
        await self.changes.until(lambda: not self._uses and all(it._is_drained for it in self._connections))
        await self.gate.passed()
        # That save may have published events, and their handler may have changed the model.
        await self.gate.passed()
        if self.is_obsolete:
            return

        self._close_connections(close)
        await self.changes.until(lambda: not self._connections)
        await self.gate.passed()
        self._end(close)

    def end(self, close: Close, error: LeaseholdError | None = None) -> None:
        """Ends the instance at once. Unsaved changes and held output are dropped."""
        if not self.has_ended:
            self.error = error
            self._end(close)
            self._entry.close()

    def _end(self, close: Close) -> None:
        if self.has_ended:
            return

        self.stage = Stage.ENDED
        self.record.ended(close, is_shard_leaving=self.assignment.ending)
        self._cancel_idle_timer()
        self._stop_observing()
        for task in self._spawned:
            task.cancel()

        self.gate.close()
        self.budget.close()
        self._close_connections(close)
        self.changes.notify()
        self.start_task(self._wind_down())

    def _close_connections(self, close: Close) -> None:
        for connection in list(self._connections):
            connection._dismiss()
            if not connection._has_begun:
                self.remove(connection)
        for pump in self._pumps:
            pump.close(close)

    async def _wind_down(self) -> None:
        try:
            await self.changes.until(lambda: not self._connections, WIND_DOWN_S)

            self._is_cleaning_up = True
            clean_ups = [self.start_task(self._clean_up(it)) for it in reversed(self._clean_ups)]
            self._clean_ups.clear()
            if clean_ups:
                await asyncio.wait(clean_ups, timeout=WIND_DOWN_S)
        finally:
            self._entry.close()
            # Rooms come and go, and the rows of those that have gone would fill the cache.
            self.store.cache.drop_if_unpinned(self._entry.cached)
            self._is_gone = True
            self._own_work.is_over = True
            self.store.live.forget(self)
            self.changes.notify()

    async def wait_until_gone(self) -> None:
        await self.changes.until(lambda: self._is_gone)

    def add_clean_up(self, clean_up: Callable[[], object]) -> None:
        if not callable(clean_up):
            raise TypeError(f"on_end takes a function, not {clean_up!r:.128}")
        if self._is_cleaning_up:
            self.start_task(self._clean_up(clean_up))
        else:
            self._clean_ups.append(clean_up)

    async def _clean_up(self, clean_up: Callable[[], object]) -> None:
        try:
            await HandlerRun("a clean-up").call(self.work("a clean-up"), clean_up)
        except BaseException as error:
            if not is_failure(error):
                raise
            self.reporter.failed(self.key, "a clean-up", error, FAILED)
            self.record.raised("a clean-up", error, FAILED)
        else:
            self.record.succeeded("a clean-up")


def _write_to_all(receivers: list[Connection[Any]], data: Data, size: int, sender: HandlerRun | None) -> None:
    for connection in receivers:
        connection._write(data, size, sender)
