"""What turns, reads, watchers and alarms share: they wait for an object, load it and commit it.

Each of them has an `Access`, which keeps the object in the cache. An access that changes the object first joins the
object's queue, and has the turn (the sole right to change the object) once it is first in that queue. Every wait ends
with a check of the lease, so nothing goes on after its shard has left.
"""

from __future__ import annotations

import asyncio
import logging
from base64 import b64decode
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._core.channel import Message
from ..._core.clock import now
from ..._core.interface import HeldShard
from ..._core.stopwatch import held_back
from ..definitions.definition import Definition
from ..errors import ObjectError, TableUnavailable, object_error
from ..scheduler import Job
from .cache import NO_LOGS
from .change import Change

if TYPE_CHECKING:
    from .store import Store

log = logging.getLogger("leasehold")

# If a turn has run this long when another joins the queue behind it, a warning is logged.
LONG_TURN_S = 10
# A commit that failed with one of these codes has changed nothing. After any other failure, the row may differ from the
# cached state.
ROW_IS_UNCHANGED = (
    "STORE_UNAVAILABLE",
    "TABLE_UNAVAILABLE",
    "OVERLOADED",
    "INVALID_FIELD",
    "INVALID_STATE",
    "BACKLOG_FULL",
    "CONSTRAINT_VIOLATED",
)
OUTAGES = ("STORE_UNAVAILABLE", "OUTCOME_UNKNOWN", "TABLE_UNAVAILABLE")
# When a request fails because the database or a table is unavailable, the object's queued turns that have waited for
# this fraction of `store_timeout` fail too. The fraction is below 1, to include the turns that arrived just after the
# request was sent.
WAITED_ENOUGH = 0.9
# A caller that has waited this long for a key overtakes the background work in that key's queue.
OVERTAKE_S = 0.1


class ShardLeft(Exception):
    """An access may not go on, because its shard is leaving or has left. The service never sees this error."""


class Access:
    """One caller's use of one object, which stays in memory until `close`. Each wait may raise `ShardLeft`."""

    # Whether `cancel` has asked to stop the block or callback.
    cancelled = False
    # Whether `task` was sent a cancellation.
    interrupted = False
    # The task that runs the service's block or callback now.
    task: asyncio.Task[object] | None = None
    # The name of the method that has the turn, or `None` for a block of `open`.
    method: str | None = None
    # The background work that this access belongs to, or `None` for a caller.
    job: Job | None = None
    _queued = False
    _arrived = 0.0
    # The start time of the last turn that was logged as long, so that each is logged once.
    _logged: float | None = None
    # The version and the stamp that the commit expects the row to have. They are noted when the turn begins, because
    # the object may be loaded again while a block runs.
    _base: tuple[int, str | None] = (0, None)
    _woken: asyncio.Future[None] | None = None
    _load_failure: Message | None = None
    # The commit that is under way: its change, the future for its answer, and whether the turn goes on afterwards.
    _commit: tuple[Change, asyncio.Future[Message], bool] | None = None

    def __init__(self, store: Store, assignment: HeldShard, kind: Definition, key: str, stays: bool) -> None:
        """`stays` says whether the access may go on during a hand-over."""
        self.store = store
        self.assignment = assignment
        self.stays = stays
        self.cached = store.cache.pin(assignment, kind, key)
        self.cached.shard.accesses[self] = None

    def close(self) -> None:
        del self.cached.shard.accesses[self]
        if self._commit is None:
            self.leave_queue()
        else:
            # A commit is under way. Keep the turn until its answer comes, and end the turn then.
            change, outcome, _ = self._commit
            self._commit = (change, outcome, False)
        self.store.cache.unpin(self.cached)

    def check(self) -> None:
        if not self.assignment.alive() or (self.assignment.ending and not self.stays):
            raise ShardLeft

    def wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)
        elif self.job is not None:
            self.job.wake()

    def cancel(self) -> None:
        """Cancels the block or callback, if one runs."""
        if self.task is not None and not self.cancelled:
            self.cancelled = True
            # The cancellation is sent later, because the task itself may be calling this. It would then get the
            # cancellation at an `await` after its block.
            self.store.membership.loop.call_soon(self._interrupt)

    def _interrupt(self) -> None:
        if self.task is not None:
            self.interrupted = self.task.cancel()

    async def wait(self) -> None:
        """Waits for `wake`, and then checks that the access may go on."""
        if not self.assignment.must_wait():
            self.check()
        self._woken = self.store.membership.loop.create_future()
        await self._woken
        await self.assignment.confirm()
        self.check()

    async def listen(self) -> None:
        """Waits for the end of a load or a commit. It may return early."""
        self.cached.listeners[self] = None
        self._load_failure = None
        try:
            await self.wait()
        finally:
            del self.cached.listeners[self]

    async def wait_for_commit(self) -> None:
        """Waits for the commit that is under way now, if there is one, and for no later one."""
        waiters = self.cached.commit_waiters
        if waiters is None:
            return

        waiters.append(self.wake)
        while self.cached.commit_waiters is waiters:
            await self.wait()

    async def wait_for_heartbeat(self) -> None:
        """Waits until the heartbeat lets the service's code begin."""
        while self.store.heartbeat.defers(self.wake):
            await self.wait()

    def join_queue(self) -> None:
        cached = self.cached
        self._arrived = now()
        self._queued = True
        if cached.turns:
            self.store.waiting_turns += 1
            cached.turns[0]._log_if_long()
            # A caller now waits for the job that has the turn, so that job must not wait behind other background work.
            running_job = cached.turns[0].job
            if self.job is None and running_job is not None:
                running_job.set_urgent(True)
        cached.turns.append(self)

    async def take_turn(self) -> None:
        """Joins the key's queue if necessary, and returns when this is the first in it and the object is loaded."""
        cached = self.cached
        if not self._queued:
            self.join_queue()

        # Turns that arrive during a load wait for that load, and share its failure. If each tried its own, each would
        # wait for `store_timeout`.
        if not cached.loaded and (cached.turns[0] is not self or not self._has_waited_enough()):
            await self.load()

        while cached.turns[0] is not self:
            await self.wait()
        if self._has_waited_enough():
            raise self._outage_error()

        # Loading is safe here: the holder answers in order, so a loaded row is never older than the cached state.
        if cached.loading or not cached.loaded:
            await self.load()

        self.store.long_turns.running[self] = now()
        self._base = (cached.version, cached.stamp)

    def is_current(self) -> bool:
        """Whether the cache still has the row that `take_turn` found."""
        return self.cached.loaded and self._base == (self.cached.version, self.cached.stamp)

    async def take_turn_to_run(self) -> None:
        """Like `take_turn`, and returns when a method or a callback may begin at once."""
        while True:
            await self.take_turn()
            await self.wait_for_heartbeat()
            self.check()
            if self.job is not None and not self.job.may_run():
                del self.store.long_turns.running[self]
                await self.job.wait()
            elif self.is_current():
                return

    def _has_waited_enough(self) -> bool:
        """Whether a request met an outage after this turn had waited nearly all of `store_timeout`."""
        return self.cached.failed_at - self._arrived >= WAITED_ENOUGH * self.store.channel.timeout

    def _outage_error(self) -> ObjectError:
        cached = self.cached
        why = f"the turn has waited for {cached.failed_at - self._arrived:.1f} s; it has not run, so try again"
        if cached.table_failure is not None:
            return TableUnavailable("TABLE_UNAVAILABLE", f"{cached.table_failure}; {why}")
        return ObjectError("STORE_UNAVAILABLE", f"{cached}: the database is away, and {why}")

    def _log_if_long(self) -> None:
        began = self.store.long_turns.running.get(self)
        if began is None or began == self._logged:
            return

        seconds = now() - began
        if seconds >= LONG_TURN_S:
            self._logged = began
            message = "%s: a turn holds up others, and has run for %d s; give its waits a timeout"
            log.warning(message, self.cached, seconds)

    def leave_queue(self) -> None:
        if self._queued:
            turns = self.cached.turns
            self._queued = False
            was_first = turns[0] is self
            turns.remove(self)
            self.store.long_turns.running.pop(self, None)
            if turns:
                self.store.waiting_turns -= 1
            if was_first:
                self.pass_turn()

    def pass_turn(self) -> None:
        """Wakes the next in the queue, after a turn has ended.

        After a turn of background work, callers that have waited for `OVERTAKE_S` move to the front. After a caller's
        turn the order is kept, so that background work does not starve either.
        """
        turns = self.cached.turns
        if self.job is not None:
            self.job.set_urgent(False)
            long_ago = now() - OVERTAKE_S
            turns.sort(key=lambda it: it.job is not None or it._arrived > long_ago)
        if turns:
            if turns[0].job is not None:
                turns[0].job.set_urgent(any(it.job is None for it in turns))
            turns[0].wake()

    async def load(self) -> None:
        """Waits for the load that is under way, or begins one.

        Only the access that has the turn may load an object that is loaded already.
        """
        cached = self.cached
        while True:
            self.begin_load()
            await self.listen()
            if self._load_failure is not None:
                raise self._read_error(self._load_failure)
            if cached.loaded and not cached.loading:
                return

    def begin_load(self) -> None:
        """Begins a load, unless one is under way. The load goes on after `close`."""
        if not self.cached.loading:
            self.cached.loading = True
            self._ask("load", {}, partial(self._loaded, self.store.cache.drops))

    def _loaded(self, drops: int, answer: Message) -> None:
        """Handles the answer to a load. `drops` is how often the cache had been dropped when the load began."""
        cached = self.cached
        failed = answer["type"] == "error"
        cached.loading = False
        # A row that was asked for before the cache was dropped may be stale, so it is loaded again.
        if not failed and drops == self.store.cache.drops:
            self._take_row(answer)

        for listener in cached.listeners:
            listener._load_failure = answer if failed else None
            listener.wake()

    def _take_row(self, row: Message) -> None:
        cached = self.cached
        packed = row.get("bytes")
        self.store.cache.set_data(cached, row.get("json") if packed is None else b64decode(packed))
        cached.version = row["version"]
        cached.stamp = row.get("stamp")
        cached.alarm = row.get("alarm")
        cached.logs = row.get("logs", NO_LOGS)
        cached.loaded = True
        cached.encoded_here = False

    def replace_row(self, answer: Message, *, deletes: bool) -> None:
        """Caches the row that the holder has changed for an operator. After an error, the object is loaded again.

        `deletes` is whether the holder has said that the command is a delete.
        """
        self._note_outage(answer)
        is_replaced = answer.get("replaced", False)
        # The clients of a replaced room connect again. Those of a document would bring their copies back, so they must not.
        if answer["type"] == "error" or (is_replaced and not self.cached.kind.is_document):
            self.cached.drop_row()
        else:
            self._take_row(answer)
            if deletes or is_replaced:
                self.announce(Change(calls_delete=True))
        for listener in self.cached.listeners:
            listener.wake()

    async def stored_result(self, idempotency_key: str, request_line: str | None) -> str | None:
        """The result of an earlier turn under this idempotency key, as JSON text, or `None` if there is none.

        Raises `INVALID_ARGUMENT` if that turn had another `request_line`.
        """
        fields = {"idempotency_key": idempotency_key}
        if request_line is not None:
            fields["request_line"] = request_line
        answer = await self._read("result", fields)
        return answer.get("result")

    async def is_deleted_document(self) -> bool:
        """Whether a document without a row was deleted. Call it in the document's turn."""
        answer = await self._read("load", {"document": True})
        return bool(answer.get("deleted"))

    async def _read(self, request: str, fields: Message) -> Message:
        """Asks the holder, and leaves the cache as it is."""
        answers: list[Message] = []

        def answered(answer: Message) -> None:
            answers.append(answer)
            self.wake()

        self._ask(request, fields, answered)
        while not answers:
            await self.wait()
        if answers[0]["type"] == "error":
            raise self._read_error(answers[0])
        return answers[0]

    async def entries(self, fields: Message) -> list[list[Any]]:
        """Reads entries for the running block. Several reads may be under way."""
        outcome: asyncio.Future[Message] = self.store.membership.loop.create_future()

        def answered(answer: Message) -> None:
            if not outcome.done():
                outcome.set_result(answer)

        self._ask("entries", fields, answered)
        with held_back():
            answer = await outcome
        if answer["type"] == "error":
            raise self._error(answer)
        found: list[list[Any]] = answer["entries"]
        return found

    async def commit(self, change: Change, *, keeps_turn: bool = False) -> None:
        """Stores `change`, and ends the turn unless `keeps_turn` is set.

        The key's turn and the shard are kept until the answer comes, even if the caller is cancelled.
        """
        outcome: asyncio.Future[Message] = self.store.membership.loop.create_future()
        self._commit = (change, outcome, keeps_turn)
        self.assignment.begin_work()

        line = self._line("commit")
        version, stamp = self._base
        line["version"] = version
        if stamp is not None:
            line["base"] = stamp
        if self.cached.kind.is_document:
            line["document"] = True
        size = change.add_fields(line)

        self.cached.begin_commit()
        self.store.channel.ask(line, self._committed, self.assignment, size=size)
        answer = await outcome
        if answer["type"] == "error":
            raise self._error(answer)

    def announce(self, change: Change) -> None:
        """Tells the object's live instance of a turn that has succeeded. `commit` does that by itself."""
        if self.cached.observer is not None:
            self.cached.observer.committed(change, self)

    def _committed(self, answer: Message) -> None:
        assert self._commit is not None
        change, outcome, keeps_turn = self._commit
        self._commit = None

        self._note_outage(answer)
        self._apply(change, answer)
        self.cached.end_commit()

        if not outcome.done():
            outcome.set_result(answer)
        if not keeps_turn:
            self.leave_queue()
        self.assignment.end_work()
        self.store.cache.unpin(self.cached)

    def _apply(self, change: Change, answer: Message) -> None:
        """Updates the cache with the outcome of a commit.

        If the outcome is unknown, the object must be loaded again before it is served. The holder answers that load
        once it knows the outcome.
        """
        cached = self.cached
        cache = self.store.cache
        if answer["type"] != "error":
            cached.version = answer["version"]
            cached.stamp = answer.get("stamp")
            if change.deletes or change.data is not None:
                cache.set_data(cached, change.data)
                cached.encoded_here = True
            if change.deletes or change.sets_alarm:
                cached.alarm = change.alarm
            cached.logs = change.logs_after(cached.logs)
            self.announce(change)
        elif answer["code"] in ROW_IS_UNCHANGED:
            return
        else:
            cached.drop_row()
            cache.set_data(cached, None)

        if change.sets_alarm:
            cached.alarm_sets += 1
        for listener in cached.listeners:
            listener.wake()

    def _line(self, request: str) -> Message:
        """The common fields of a request. This pins the object, and the handler of the answer must unpin it."""
        cached = self.cached
        cached.pins += 1
        return {"type": request, "kind": cached.kind.name, "key": cached.key, "epoch": self.assignment.epoch}

    def _note_outage(self, answer: Message) -> None:
        code = answer.get("code")
        self.cached.failed_at = now() if code in OUTAGES else 0.0
        self.cached.table_failure = answer["message"] if code == "TABLE_UNAVAILABLE" else None

    def _ask(self, request: str, fields: Message, on_answer: Callable[[Message], None]) -> None:
        def answered(answer: Message) -> None:
            self._note_outage(answer)
            on_answer(answer)
            self.store.cache.unpin(self.cached)

        self.store.channel.ask(self._line(request) | fields, answered, self.assignment)

    def _error(self, answer: Message) -> ObjectError:
        why = self.store.rename_options(answer["message"])
        # The holder names the object in its errors about it. An answer without `to` was made in this process.
        if "to" not in answer:
            why = f"{self.cached}: {why}"
        return object_error(answer, why)

    def _read_error(self, answer: Message) -> Exception:
        return ShardLeft() if answer["code"] == "TURN_CANCELLED" else self._error(answer)
