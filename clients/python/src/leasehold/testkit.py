"""Test a service without a manager or a database. The test plays the cluster; the rest is the production code.

    async with TestShards(Carts(), 16) as test:
        shard = test.shards.shard_of("tenant-42")
        await test.assign(shard)
        async with test.shards.enter("tenant-42") as cart:
            ...
        assert (await test.revoke(shard)).handed_over

Objects are kept in memory, across moves. They are served by the program `shard-executor`, which is found as in `join`:

    async with TestShards(kinds=[carts, stock], exact_time=True) as test:
        await test.assign_all()
        await take.call("tea", "ann", 2)
        await test.advance(timedelta(minutes=30))  # raises if a message or a timer fails

`without_manager` does the same for a whole application.
"""

import math
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Generic, Self, TypeVar, overload

from ._core.assignment import Assignment, Stage
from ._core.errors import LeaseholdError, LeaseOver, Lost, Over
from ._core.grace import holders_grace_ms
from ._core.member import Member
from ._handler import Handler, callback, checked_handler
from ._lease import Lease
from ._objects.definitions.definition import MAX_KEY_BYTES, MILLISECOND, check_key
from ._objects.definitions.kind import Kind
from ._objects.live.handle import LiveObjects
from ._objects.live.model import Live
from ._objects.values.rows import cell_of
from ._objects.values.rules import check_strict
from ._shards import Shards
from ._testkit.holder import PretendHolder, PretendQuota
from ._testkit.live import LiveClient

__all__ = ["KeptMessage", "LiveClient", "TestShards", "without_manager"]

S = TypeVar("S")
V = TypeVar("V")


@dataclass(frozen=True)
class KeptMessage:
    """A message or a timer that its receiver has rejected."""

    kind: str
    """The receiver's kind."""
    key: str
    """The receiver's key."""
    method: str
    """The method's name."""
    code: str
    """The rejection's code. It is `LEASEHOLD_DELETED` if the receiver was deleted after the message was sent."""
    reason: str
    """The rejection's text."""


class TestShards(Generic[S]):
    """A process named `test` in a pretend cluster. Shards that it gives up go to `other` at `other.invalid:1`.

    The test drives the cluster by calling methods of this class, which are called steps. An impossible step, such as
    revoking a shard that was never assigned, raises `ValueError`. A step that takes longer than `timeout` seconds
    raises `TimeoutError`.

    If a message or a timer fails, `deliver` or `advance` raises `LeaseholdError`. If neither is called, the end of the
    block raises it. The same holds for a task that has used its last try and has no `on_failure`. A message or a timer
    that is `Rejected` is only logged.

    A call or a read waits for its shard until its timeout, in real time.
    """

    __test__ = False  # Not a test class for pytest.

    @overload
    def __init__(
        self,
        handler: Handler[S],
        shard_count: int = 16,
        *,
        kinds: Iterable[Kind[Any]] = (),
        grace: float = 10,
        timeout: float = 30,
        strict: bool = True,
        strict_idempotency: bool = True,
        exact_time: bool = False,
        ddl: str = "",
    ) -> None: ...
    @overload
    def __init__(
        self: "TestShards[None]",
        handler: None = None,
        shard_count: int = 16,
        *,
        kinds: Iterable[Kind[Any]] = (),
        grace: float = 10,
        timeout: float = 30,
        strict: bool = True,
        strict_idempotency: bool = True,
        exact_time: bool = False,
        ddl: str = "",
    ) -> None: ...
    def __init__(
        self,
        handler: Handler[Any] | None = None,
        shard_count: int = 16,
        *,
        kinds: Iterable[Kind[Any]] = (),
        grace: float = 10,
        timeout: float = 30,
        strict: bool = True,
        strict_idempotency: bool = True,
        exact_time: bool = False,
        ddl: str = "",
    ) -> None:
        """Makes a process without shards, which joins in an `async with`.

        Args:
            handler: The handler under test. Objects need none.
            shard_count: How many shards the cluster has, 1 to 65,536.
            kinds: The kinds of object that it serves and calls, as in `join`.
            grace: How many seconds a hand-over waits for calls, tasks and `on_revoked`.
            timeout: How many seconds a step may take.
            strict: Can only be `True`, as in `join`.
            strict_idempotency: Can only be `True`, as in `join`.
            exact_time: Whether `advance` also stops at each alarm, so that each runs at its time as in production.
            ddl: The statements that create your own tables, in SQLite's dialect. They run first.
        """
        handler = checked_handler(handler)
        check_strict(strict=strict, strict_idempotency=strict_idempotency)
        if not 1 <= shard_count <= 65_536:
            raise ValueError(f"shard_count must be 1 to 65536, not {shard_count}")
        if not isinstance(ddl, str):
            raise TypeError(f"ddl must be the text of SQL statements, not {ddl!r:.128}")

        options = {"name": "test", "store": "memory", "grace_ms": grace * 1000}
        flushes = callback(handler, "on_revoked") is not None
        grace_ms = holders_grace_ms(options, flushes=flushes)
        self._holder = PretendHolder(shard_count, grace_ms, exact_time=exact_time, ddl=ddl)

        self.shards: Shards[S] = Shards(handler, options, self._holder.attach)
        """The shards to give to the code under test."""
        self.shards._serve(kinds)
        self._timeout = timeout

    @property
    def _member(self) -> Member:
        return self.shards._executor.member

    @property
    def _last(self) -> dict[int, Assignment]:
        """The latest assignment of each shard that the test has assigned."""
        return self._holder.last_assignments

    async def __aenter__(self) -> Self:
        await self.shards.__aenter__()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        await self.shards.__aexit__(kind, error, traceback)
        if error is None:
            self._holder.cluster.raise_failure()

    async def assign(self, shard: int) -> Lease:
        """Assigns `shard` and waits until it is loaded. Its epochs are 1, 3, 5 and so on; `other` gets those between.

        Raises `LeaseOver` if the handler refused the shard, or lost it while loading.
        """
        self._check_unassigned(shard)
        await self._until(lambda: self._is_released(shard), f"the release of shard {shard}")

        self._holder.assign(shard)
        if shard not in self._member.assignments:
            raise ValueError("the process is frozen or leaving")

        assignment = self._last[shard] = self._member.assignments[shard]
        await self._until(lambda: assignment.stage is not Stage.LOADING or assignment.ended, f"loading shard {shard}")
        if assignment.stage is Stage.LOADING:
            raise LeaseOver(await self._released(assignment))
        lease: Lease = assignment.lease
        return lease

    async def assign_all(self) -> None:
        """Assigns each shard that is not assigned, and waits until all are loaded."""
        for shard in range(self.shards.shard_count):
            if shard not in self._last or self._last[shard].ending:
                await self.assign(shard)

    async def revoke(self, shard: int) -> Over:
        """Hands `shard` over in an orderly way, and waits until it is released. Returns how its lease ended."""
        assignment = self._assignment(shard)
        self._holder.revoke(shard)
        return await self._released(assignment)

    async def lose(self, shard: int, why: Lost = Lost.LEASE_ENDED) -> None:
        """Takes `shard` away without warning. Waits for `on_lost` and running calls, for at most the grace.

        Args:
            shard: A shard that was assigned.
            why: What `on_lost` is told.
        """
        assignment = self._assignment(shard)
        self._holder.take_away(shard, why)
        await self._released(assignment)

    async def given_back(self, shard: int) -> str:
        """Waits until your code has given `shard` back or a spawned task has failed. Returns the reason."""
        over = await self._released(self._assignment(shard))
        if shard not in self._member.refusals:
            raise ValueError(f"shard {shard} was not given back: {over}")
        return self._member.refusals[shard][1]

    async def prepare(self, shard: int) -> None:
        """Announces that `shard` will move here, and waits for `on_prepare`.

        The next `assign` passes the prepared state to `on_promoted`.

        Raises `LeaseholdError` with the code `PREPARE_FAILED` if `on_prepare` raises, or if the move is called off.
        """
        self._check_unassigned(shard)
        self.call_off(shard)
        self._holder.prepare(shard, coming=True)

        preparing = self._member.preparing
        await self._until(
            lambda: shard in preparing.states or shard in preparing.failures or shard not in preparing.jobs,
            f"preparing shard {shard}",
        )
        if shard not in preparing.states:
            raise LeaseholdError("PREPARE_FAILED", preparing.failures.get(shard, "the move was called off"))

    def call_off(self, shard: int) -> None:
        """Calls the move of `shard` off: its preparation, or its prepared state, is dropped."""
        self._holder.prepare(shard, coming=False)

    def freeze(self) -> None:
        """Acts as if the process had just woken from a pause longer than its lease.

        Nothing is admitted, but no callback has run yet. Write through an earlier entry to check that your storage
        refuses it. The first use of `guard`, `write` or a quota notices the loss.
        """
        self._holder.freeze()
        self._member.deadline = -math.inf
        if self._member.watch is not None:
            self._member.watch.cancel()

    async def thaw(self) -> None:
        """Ends a `freeze`: every shard is lost, and the process goes on as a new writer."""
        self._holder.thaw()
        await self._until(lambda: not self._member.assignments and not self._holder.objects.held(), "the loss of every shard")

    def define_quota(self, name: str, limit: int, *, slots: bool = False, reject: bool = False) -> None:
        """Defines or changes a quota.

        By default the quota is a budget that is never refilled. With `slots`, it limits concurrency instead.

        Args:
            name: The name to reserve from.
            limit: How many units or slots there are.
            slots: Whether what is reserved becomes free again when it is released.
            reject: Whether a reservation fails when too little is left. Otherwise it waits.
        """
        self._holder.define_quota(name, PretendQuota(limit, slots, reject))

    async def deliver(self, *, wait_for_tasks: bool = True) -> None:
        """Waits until the due messages, timers and tasks have run, and those that they cause.

        They also run without this call. A message or a timer does not run while the shard of its sender or its receiver
        is not assigned. Raises `LeaseholdError` if one has failed.

        Args:
            wait_for_tasks: Whether to wait for the functions of tasks. Turn it off while the test keeps one waiting.
        """
        await self._run_due(None, wait_for_tasks=wait_for_tasks)

    async def advance(self, by: timedelta | float = 0, *, wait_for_tasks: bool = True) -> None:
        """Moves `Objects.now()` on, and returns when the due messages, timers, tasks and alarms have run.

        Only those of assigned shards run. The clock stops at each timer and task on its way, and with `exact_time` at
        each alarm. This clock also governs the expiry of stored results, the pauses after failures and the timeouts of
        tasks. Leases and the timeouts of calls use real time.

        Raises `LeaseholdError` if a message, a timer or a task has failed. The clock then stays at that time.

        Args:
            by: How far. A number is in seconds, and 0 runs what is due now.
            wait_for_tasks: Whether the clock waits for the functions of tasks. Otherwise they can time out.
        """
        step = by if isinstance(by, timedelta) else timedelta(seconds=by)
        if step < timedelta(0):
            raise ValueError(f"by must not be negative, but is {by!r}")

        await self._run_due(self._holder.cluster.now_ms() + step // MILLISECOND, wait_for_tasks=wait_for_tasks)

    async def _run_due(self, until_ms: int | None, *, wait_for_tasks: bool) -> None:
        unfinished = await self._holder.objects.run_due(until_ms, self._timeout, wait_for_tasks=wait_for_tasks)
        self._holder.cluster.raise_failure()
        if unfinished is not None:
            advice = "; if the test keeps a task waiting, pass wait_for_tasks=False" if wait_for_tasks else ""
            raise TimeoutError(f"{unfinished} took longer than {self._timeout:g} s, the testkit's timeout{advice}")

    def kept_messages(self) -> list[KeptMessage]:
        """The messages and timers that were rejected in the last 30 days, the oldest first.

        A cluster would keep them for an operator. They do not fail the test.
        """
        response = self._holder.cluster.request({"type": "kept"}, passes_time=False)
        return [KeptMessage(**fields) for fields in response["kept"]]

    def sql(self, text: str, /, *parameters: object) -> list[dict[str, Any]]:
        """Runs SQL on the testkit's SQLite, and returns the rows by column. Raises `LeaseholdError` if that fails.

        A value is `None`, a number, a string or bytes. Booleans come back as 0 and 1, and arrays as JSON text.

        Args:
            text: One statement, or several if there are no parameters.
            *parameters: A value for each `?`, of any type that a row's field may have.
        """
        command = {"type": "sql", "sql": text, "parameters": [cell_of(it) for it in parameters]}
        response = self._holder.cluster.request(command, passes_time=False)
        return [{column: _value_of(cell) for column, cell in row.items()} for row in response["rows"]]

    async def interrupt_tasks(self, kind: Kind[Any], key: str) -> int:
        """Interrupts the running task attempts of an object, as stopping the process would. Returns their number.

        Their functions are cancelled, and begin again at once. This does not count against a task's `tries`.

        Args:
            kind: The object's kind.
            key: Its key.
        """
        if not isinstance(kind, Kind):
            raise TypeError(f"kind must be a leasehold.Kind, not {kind!r:.128}")
        check_key("key", key, MAX_KEY_BYTES)
        response = self._holder.objects.request({"type": "interrupt", "kind": kind._kind.name, "key": key})
        return int(response["interrupted"])

    def connect(self, live: LiveObjects[Live[V]], key: str, value: V) -> LiveClient:
        """Connects a client to a live object, as a route does with `accept`. It does not wait for the instance.

        The times of a live object, such as `idle`, are real times, which `advance` does not move.

        Args:
            live: What `Kind.live` returned.
            key: The object's key.
            value: The connection's value.
        """
        return LiveClient(lambda socket: live.accept(key, socket, value), self._timeout)

    def fail_next_commit(self, *, stored: bool) -> None:
        """Makes the next commit of any object raise `OutcomeUnknown`.

        A call is then repeated once, and a message until it succeeds. Each has one effect. A live instance ends, and
        closes its connections with 1012.

        Args:
            stored: Whether the commit is stored despite the error.
        """
        self._holder.cluster.request({"type": "fail_next_commit", "stored": stored}, passes_time=False)

    def load_of(self, shard: int) -> int:
        """The calls and costs counted in the last assignment of `shard`."""
        return self._assignment(shard).calls

    @property
    def unfit_reason(self) -> str | None:
        """What your code gave to `unfit`, while it is unfit. The testkit moves no shard because of it."""
        return self._member.unfit

    def _assignment(self, shard: int) -> Assignment:
        if shard not in self._last:
            raise ValueError(f"shard {shard} was never assigned")
        return self._last[shard]

    def _check_unassigned(self, shard: int) -> None:
        if not 0 <= shard < self.shards.shard_count:
            raise ValueError(f"there is no shard {shard}: the cluster has {self.shards.shard_count}")
        if shard in self._last and not self._last[shard].ending:
            raise ValueError(f"shard {shard} is assigned already")

    def _is_released(self, shard: int) -> bool:
        return shard not in self._member.assignments and not self._holder.lists(shard)

    async def _released(self, assignment: Assignment) -> Over:
        shard = assignment.shard
        await self._until(
            lambda: self._last[shard] is not assignment or self._is_released(shard), f"the release of shard {shard}"
        )
        lease: Lease = assignment.lease
        return await lease.over()

    async def _until(self, condition: Callable[[], bool], what: str) -> None:
        if not await self._member.changes.until(condition, self._timeout):
            raise TimeoutError(f"{what} took longer than {self._timeout:g} s")


def _value_of(cell: object) -> object:
    return b64decode(cell["bytes"]) if isinstance(cell, dict) else cell


@contextmanager
def without_manager(
    shards: Shards[S], shard_count: int | None = None, *, exact_time: bool = False, ddl: str = ""
) -> Iterator[TestShards[S]]:
    """Within the block, `shards` from `leasehold.join` join a pretend cluster, and start with every shard loaded.

        with without_manager(service.shards) as test, TestClient(service.app) as client:
            client.portal.call(test.revoke, 3)

    Call the methods of `test` on the application's event loop. If the application does not join by itself, join with
    `async with test`. The end of the block raises `LeaseholdError` for a failed message, timer or task that no step has
    raised.

    Args:
        shards: What `leasehold.join` returned. They must not have joined yet.
        shard_count: How many shards the cluster has. By default it is the option of `join`, or 16.
        exact_time: Whether `advance` also stops at each alarm, as in `TestShards`.
        ddl: The statements that create your own tables, as in `TestShards`.
    """
    if not isinstance(shards, Shards):
        raise TypeError(f"shards must be the result of leasehold.join, not {shards!r}")
    if shards._executor.in_use:
        raise ValueError("shards have joined already; use without_manager before the application starts")

    count = shards._options.get("shard_count", 16) if shard_count is None else shard_count
    grace = shards._options.get("grace_ms", 10_000) / 1000
    test = TestShards(shards.handler, count, grace=grace, exact_time=exact_time, ddl=ddl)

    # Bind the kinds to these shards again, since a worker or another test may have had them since `join`.
    shards._serve(shards._kinds)
    test.shards = shards
    connect = shards._connect
    shards._connect = lambda member, store: test._holder.attach(member, store, range(count))

    try:
        yield test
    finally:
        shards._connect = connect
    test._holder.cluster.raise_failure()
