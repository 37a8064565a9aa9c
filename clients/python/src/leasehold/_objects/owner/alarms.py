"""Runs the alarms that the holder finds due.

The holder sends a line for each due alarm. This process takes the object's turn to check that the alarm is still set,
gives the turn up, and calls `on_alarm`. Afterwards it clears the alarm by a commit, unless a turn has set it again
meanwhile. The holder sends an alarm again until it is cleared.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..._core.callbacks import call, is_failure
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
from .evidence import error_fields

if TYPE_CHECKING:
    from .store import Store

log = logging.getLogger("leasehold")

# How long an alarm waits for its shard. The shard is assigned on the other connection, and may still have to load.
SHARD_PATIENCE_S = 1.0


@dataclass(slots=True)
class _Outcome:
    # Whether the callback ran to its end. A callback that raises during a hand-over does not count, because the
    # hand-over may have interrupted it.
    finished: bool = False
    # Whether the callback is ending the process. The holder then gets no answer, and counts a crash against the alarm.
    ends_process: bool = False
    # The fields of `alarm_done` that describe the callback's error.
    failure: Message = field(default_factory=dict)


class Alarms:
    """The alarms that run in this process. The holder limits how many there are."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # The running alarms by kind, key and epoch.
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
            failed = assignment is not None and await self._try_alarm(assignment, kind, key, due, outcome)
        finally:
            del self._running[kind, key, epoch]

        if outcome.ends_process:
            return
        done = {"type": "alarm_done", "kind": kind.name, "key": key, "epoch": epoch, "finished": outcome.finished}
        if failed:
            done |= {"failed": True, **outcome.failure}
        self._store.channel.tell(done)

    async def _serving(self, key: str, epoch: int) -> HeldShard | None:
        """The shard of `key`, if it is served under `epoch` now or soon."""
        membership = self._store.membership
        assignment = await membership.loaded(membership.shard_of(key), epoch, SHARD_PATIENCE_S)
        return assignment if assignment and await assignment.confirm() and not assignment.ending else None

    async def _try_alarm(self, assignment: HeldShard, kind: Definition, key: str, due: int, outcome: _Outcome) -> bool:
        """Runs the alarm. A hand-over waits for it.

        Returns `True` if the alarm failed, so that the holder must pause before the next try.
        """
        assignment.begin_work()
        try:
            with closing(Access(self._store, assignment, kind, key, stays=False)) as access:
                await assignment.guard(_run(access, due, outcome))
        except ShardLeft:
            return False
        except BaseException as error:
            if not is_failure(error) and not isinstance(error, asyncio.CancelledError):
                raise
            if not assignment.ending or not _is_interruption(error):
                log.exception("the alarm of %s %r failed, and will run again", kind.name, key)
            outcome.failure = error_fields(error)
            return not assignment.ending
        finally:
            assignment.end_work()
        return False


def _is_interruption(error: BaseException) -> bool:
    """Whether `error` may only mean that a hand-over has interrupted the callback."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_interruption, error.exceptions))
    return isinstance(error, asyncio.CancelledError | LeaseholdError)


async def _run(access: Access, due: int, outcome: _Outcome) -> None:
    cached = access.cached
    job = access.job = Job(access.store.scheduler, cached.kind, due)

    # Check that the alarm is still set, since a turn may have changed it while the holder's line was on its way.
    await access.take_turn_to_run()
    if cached.alarm != due:
        # Either the line is stale, or somebody has changed the row by hand.
        await access.load()
        await access.take_turn_to_run()
    if cached.alarm != due:
        return

    # The callback runs outside a turn.
    access.leave_queue()
    sets_before = cached.alarm_sets
    assert cached.kind.on_alarm is not None
    access.task = asyncio.current_task()
    try:
        with access.store.work(cached.kind.name, cached.key, "on_alarm"):
            await job.run(call(cached.kind.on_alarm, cached.key))
    except (SystemExit, KeyboardInterrupt):
        outcome.ends_process = True
        raise
    except BaseException as error:
        outcome.finished = is_failure(error) and not access.assignment.ending
        raise
    finally:
        access.task = None
    if access.cancelled:
        return  # The callback swallowed its cancellation, so its work may be unfinished.

    outcome.finished = True
    # Clear the alarm, even during a hand-over, unless a turn has set it meanwhile.
    access.stays = True
    await access.take_turn()
    if cached.alarm == due and cached.alarm_sets == sets_before:
        await access.commit(Change(sets_alarm=True))
