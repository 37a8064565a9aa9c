"""One turn of `Objects.open`: it waits for the key, lets the service's block run, and commits."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Generic, TypeVar

from ..._core.caller import noted
from ..._core.clock import now
from ..._core.interface import Call
from ..._core.watch.work import Work, watch_next_step
from ..caller.requests import in_alarm
from ..definitions.definition import MAX_IDEMPOTENCY_KEY_BYTES, Definition, check_key
from ..errors import ObjectError
from ..idempotency import check_repeat, request_line
from ..scheduler import note_activity
from .access import ShardLeft
from .block import MAX_WAITING_TURNS, Block, TurnAccess, refuse_inside_turn
from .block_ends import count_error
from .change import Change
from .turn import Turn, begin_turn, change_of

if TYPE_CHECKING:
    from .store import Store

T = TypeVar("T")


class BlockAccess(TurnAccess):
    """A block that has waited can be marked in any task, since this wakes the step in which the block begins."""

    _waiting: asyncio.Task[object] | None = None

    async def wait(self) -> None:
        self._waiting = asyncio.current_task()
        try:
            await super().wait()
        finally:
            self._waiting = None

    def wake(self) -> None:
        if self._waiting is not None and self.store.membership.running_file.is_open:
            watch_next_step(self._waiting, super().wake)
        else:
            super().wake()


class TurnContext(Generic[T]):
    """What `open` returns. The block runs in the caller's own task."""

    __slots__ = (
        "_access",
        "_call",
        "_first_result",
        "_idempotency_key",
        "_key",
        "_kind",
        "_request_line",
        "_store",
        "_turn",
        "_used",
        "_work",
    )

    _access: TurnAccess
    _call: Call
    _turn: Turn[T]
    _work: Work

    def __init__(self, store: Store, kind: Definition, key: str, idempotency_key: str | None) -> None:
        self._store = store
        self._kind = kind
        self._key = key
        self._idempotency_key = idempotency_key
        # The result of an earlier turn under the same idempotency key, as JSON text.
        self._first_result: str | None = None
        self._request_line: str | None = None
        self._used = False

    async def __aenter__(self) -> Turn[T]:
        if self._used:
            raise RuntimeError("this turn was used already; call open again")
        self._used = True

        try:
            await self._open()
        except BaseException as error:
            self._kind.turns["refused"] += 1
            self._count_end(error)
            if isinstance(error, ShardLeft):
                raise await self._store.refusal(self._key) from None
            noted(error)
            raise
        return self._turn

    async def _open(self) -> None:
        store = self._store
        refuse_inside_turn("open", "end that block first, or use send")
        if self._idempotency_key is not None:
            check_key("idempotency_key", self._idempotency_key, MAX_IDEMPOTENCY_KEY_BYTES)
            self._request_line = request_line(self._idempotency_key)
        check_repeat(self._idempotency_key)

        if not store.membership.is_valid_on_loop(now()):
            await store.wait_after_stall()
        assignment, is_held = store.admit(self._key)
        access = self._access = BlockAccess(store, assignment, self._kind, self._key, is_held)
        access.job = note_activity()

        try:
            if len(access.cached.turns) + access.cached.sharing > MAX_WAITING_TURNS:
                raise ObjectError("OVERLOADED", f"{access.cached}: {MAX_WAITING_TURNS} turns wait already")
            # If the cache is dropped during a wait, load the object and look for an earlier result again.
            while True:
                await access.take_turn()
                if self._idempotency_key is not None:
                    self._first_result = await access.stored_result(self._idempotency_key, self._request_line)
                await access.wait_for_heartbeat()
                if access.is_current():
                    break
            if access.job is None and (held := store.holds.refusal(self._kind.name, self._key, "open")):
                raise held
            self._begin()
        except BaseException:
            access.close()
            raise

    def _begin(self) -> None:
        """Makes the turn, and enters the shard for the caller."""
        access = self._access
        turn = self._turn = begin_turn(Block(access, access.cached))
        if self._first_result is not None:
            turn.repeated = True
            turn.result = self._kind.decode_result(self._key, self._first_result)
        else:
            turn._block.note_start(turn.state)

        access.check()
        if (call := self._store.membership.admit(access.assignment.shard)) is None:
            raise ShardLeft
        self._call = call
        access.begin_block()

        self._work = self._store.work(self._kind.name, self._key, "open", "open" if access.job is None else None)
        self._work.__enter__()
        self._work.mark_if_watched()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._work.__exit__(kind, error, traceback)
        outcome = "failed"
        access = self._access
        turn = self._turn
        turn._block.is_over = True

        try:
            await access.end_block(error)
            if error is not None:
                return
            if self._first_result is not None:
                # A repeated turn stores nothing, so undo what the block has changed.
                state = access.cached.decode()
                result = self._kind.decode_result(self._key, self._first_result)
                turn._state = state
                turn.result = result
                outcome = "repeated"
            else:
                outcome = await self._store_change(self._change())
        except BaseException as failure:
            error = failure
            if isinstance(failure, ObjectError):
                noted(failure)
            raise
        finally:
            self._kind.turns[outcome] += 1
            access.close()
            self._call.end()
            self._count_end(error)

    def _count_end(self, error: BaseException | None) -> None:
        """Counts the block for the operator's page. One of an alarm is left out, because the alarm is shown itself."""
        if in_alarm.get():
            return

        tally = self._store.figures.tallies[self._kind.name, "open"]
        if error is None:
            tally.succeeded += 1
        else:
            count_error(tally, self._key, error)

    def _change(self) -> Change:
        """What to commit. The state, the alarm and the result are stored together."""
        kind = self._kind
        key = self._key
        turn = self._turn
        change = change_of(turn)

        # The result is checked even without an idempotency key, so that a bad one also fails in tests that send none.
        result = "null" if turn.result is None else kind.encode_result(key, turn.result)
        if self._idempotency_key is not None:
            change.idempotency_key = self._idempotency_key
            change.request_line = self._request_line
            change.result = result
            turn.result = kind.decode_result(key, result)
        return change

    async def _store_change(self, change: Change) -> str:
        """Commits `change` unless there is nothing to write. Returns the turn's outcome."""
        access = self._access
        if change.idempotency_key is not None or not change.is_empty(access.cached.alarm):
            await access.commit(change)
            return "committed"

        if change.sets_alarm:
            access.cached.alarm_sets += 1
        access.announce(change)
        return "unchanged"
