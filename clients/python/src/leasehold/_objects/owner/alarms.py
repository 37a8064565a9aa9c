"""K7: calls `on_alarm` for the alarms that the holder finds due, and clears them."""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from dataclasses import dataclass, field
from traceback import format_exception_only
from typing import TYPE_CHECKING

from ..._core.callbacks import call
from ..._core.caller import without_caller
from ..._core.channel import Message
from ..._core.errors import LeaseholdError
from ..._core.interface import HeldShard
from ..._core.tasks import start_task
from ..caller.requests import in_alarm
from ..definitions.definition import Definition
from ..scheduler import Job
from .access import Access, ShardLeft
from .block import last_turn
from .change import Change
from .evidence import evidence_fields, well_formed

if TYPE_CHECKING:
    from .store import Store

log = logging.getLogger("leasehold")

# How long an alarm waits for its shard, which comes on the other connection and may have to load.
SHARD_PATIENCE_S = 1.0
MAX_ERROR_CHARS = 1000


@dataclass(slots=True)
class _Outcome:
    # Whether the callback ran to its end. One that fails during a hand-over may have been cut short by it.
    finished: bool = False
    # The holder then gets no answer, so the alarm keeps its crash mark.
    ends_process: bool = False
    failure: Message = field(default_factory=dict)


class Alarms:
    """The holder bounds how many run at a time, and sends again what was not cleared."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._running: dict[tuple[Definition, str, int], asyncio.Task[None]] = {}

    def subscribe(self, kind: Definition) -> None:
        if kind.on_alarm is not None:
            self._store.channel.tell({"type": "alarms", "kind": kind.name, "max": kind.max_alarms})

    def receive(self, line: Message) -> None:
        which = (self._store.kinds[line["kind"]], line["key"], line["epoch"])
        if which not in self._running:
            context = without_caller()
            context.run(last_turn.set, None)
            context.run(in_alarm.set, True)
            self._running[which] = start_task(self._answer(*which, line["alarm"]), context=context)

    async def _answer(self, kind: Definition, key: str, epoch: int, due: int) -> None:
        outcome = _Outcome()
        try:
            assignment = await self._serving(key, epoch)
            failed = assignment is not None and await self._fails(assignment, (kind, key, due), outcome)
        finally:
            del self._running[kind, key, epoch]
        if not outcome.ends_process:
            done = {"type": "alarm_done", "kind": kind.name, "key": key, "epoch": epoch, "finished": outcome.finished}
            self._store.channel.tell(done | {"failed": True, **outcome.failure} if failed else done)

    async def _serving(self, key: str, epoch: int) -> HeldShard | None:
        membership = self._store.membership
        assignment = await membership.loaded(membership.shard_of(key), epoch, SHARD_PATIENCE_S)
        return assignment if assignment and await assignment.confirm() and not assignment.ending else None

    async def _fails(self, assignment: HeldShard, alarm: tuple[Definition, str, int], outcome: _Outcome) -> bool:
        """Runs the alarm, while a hand-over waits. Returns whether the holder must pause before the next try."""
        kind, key, due = alarm
        assignment.begin_work()
        try:
            with closing(Access(self._store, assignment, kind, key, stays=False)) as access:
                await assignment.guard(_run(access, due, outcome))
        except ShardLeft:
            return False
        except (Exception, asyncio.CancelledError) as error:
            if not assignment.ending or not _is_interruption(error):
                log.exception("the alarm of %s %r failed, and will run again", kind.name, key)
            described = "".join(format_exception_only(error)).strip()
            outcome.failure = {"error": well_formed(described[:MAX_ERROR_CHARS]), **evidence_fields(error)}
            return not assignment.ending
        finally:
            assignment.end_work()
        return False


def _is_interruption(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_interruption, error.exceptions))
    return isinstance(error, asyncio.CancelledError | LeaseholdError)


async def _run(access: Access, due: int, outcome: _Outcome) -> None:
    cached = access.cached
    job = access.job = Job(access.store.scheduler, cached.kind, due)
    await access.take_turn_to_run()
    if cached.alarm != due:
        await access.load()  # Either the line is stale, or somebody has repaired the row.
        await access.take_turn_to_run()
    if cached.alarm != due:
        return
    access.leave_queue()
    sets_before = cached.alarm_sets
    assert cached.kind.on_alarm is not None
    access.task = asyncio.current_task()
    try:
        await job.run(call(cached.kind.on_alarm, cached.key))
    except Exception:
        outcome.finished = not access.assignment.ending
        raise
    except (SystemExit, KeyboardInterrupt):
        outcome.ends_process = True
        raise
    finally:
        access.task = None
    if access.cancelled:
        return  # The callback swallowed its cancellation, so its work may be unfinished.
    outcome.finished = True
    access.stays = True
    await access.take_turn()
    if cached.alarm == due and cached.alarm_sets == sets_before:
        await access.commit(Change(sets_alarm=True))
