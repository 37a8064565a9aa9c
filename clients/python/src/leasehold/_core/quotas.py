"""Reservations from the limits that the manager defines for the whole cluster.

The process asks its holder for each reservation. It then lists the reservation in every claim, the message in which it
tells the holder what it has. Finally it settles the reservation by reporting how much was used. Slots, which limit
concurrency, are valid only while the lease is. What a rate or a capacity has granted stays valid after the lease has
ended.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, Self, TypeVar
from weakref import WeakValueDictionary

from .channel import ASK_TIMEOUT_S, Message, failure
from .clock import now
from .errors import QuotaError, milliseconds, whole_number
from .scope import Scope
from .stopwatch import Stopwatch, current_stopwatch

if TYPE_CHECKING:
    from .member import Member

T = TypeVar("T")
NO_LEASE = "this process holds no live lease"
# After a refusal with one of these codes, a task waits for RETRY_S and asks again.
TRANSIENT = ("SHARDING_NOT_READY", "OVERLOADED")
RETRY_S = 0.25


class _ReservationState(Scope):
    """One reservation, from its request to its end. Its id is the number of the `line` that asked for it."""

    def __init__(self, member: Member, line: int) -> None:
        super().__init__()
        self.member = member
        self.line = line
        # Whether the reservation is for slots. It is `None` until the reservation is granted.
        self.slots: bool | None = None
        self.lost = False
        # The stopwatch of the task that has the reservation, if a task has it.
        self.stopwatch: Stopwatch | None = None

    def alive(self) -> bool:
        return (self.member.check_time() or not self.slots) and not self.ended

    def error(self) -> Exception:
        if self.lost or not self.ended:
            return QuotaError("SHARDING_NOT_READY", "the reservation was lost with the lease")
        return QuotaError("RESERVATION_ENDED", "the reservation has ended")


class Ledger:
    """The reservations that this process holds or waits for."""

    def __init__(self, member: Member) -> None:
        self._member = member
        # The references are weak. A reservation that the service has dropped is then missing from the next claim, and
        # the holder ends it as spent.
        self.open: WeakValueDictionary[int, _ReservationState] = WeakValueDictionary()
        self._unsent: list[Message] = []

    def settle(self, hold: _ReservationState, used: int | None) -> None:
        """Ends a reservation, and tells the holder. If `used` is `None`, all of it counts as spent."""
        if self.open.pop(hold.line, None) is not None:
            settlement: Message = {"type": "settle", "reservation": hold.line}
            if used is not None:
                settlement["used"] = used
            self._unsent.append(settlement)
            self.send_settlements()

        if hold.stopwatch is not None:
            hold.stopwatch.reservations.discard(hold)
            hold.stopwatch.has_lost_slots |= hold.lost
        hold.close()

    def send_settlements(self) -> None:
        """Sends the waiting settlements, if there is a connection.

        They cannot pile up while there is no connection, because no new reservation can begin then.
        """
        if self._member.channel.write is not None:
            for message in self._unsent:
                self._member.channel.send(message)
            self._unsent.clear()

    def lose(self, lines: Iterable[int]) -> None:
        for hold in filter(None, [self.open.get(line) for line in lines]):
            hold.lost = True
            self._member.channel.answer(hold.line, failure("SHARDING_NOT_READY", NO_LEASE))
            self.settle(hold, 0 if hold.slots is None else None)

    def lose_slots(self) -> None:
        """Loses all slots, and all reservations that still wait. Grants of a rate or a capacity stay valid."""
        self.lose([line for line, hold in self.open.items() if hold.slots is not False])

    def lose_all(self) -> None:
        self.lose(list(self.open))
        self._unsent.clear()


class Reservation:
    """A part of a quota. End it with `used`, `cancel`, `release` or an `async with`. Ending it again does nothing.

    A reservation that is garbage-collected is released within a second.
    """

    def __init__(self, hold: _ReservationState) -> None:
        self._hold = hold

    def used(self, amount: int) -> None:
        """Ends the reservation, and returns what was not used."""
        self._settle(whole_number("amount", amount))

    def cancel(self) -> None:
        """Ends the reservation, and returns all of it."""
        self._settle(0)

    def release(self) -> None:
        """Ends the reservation. Slots become free; a rate or a capacity counts as spent."""
        self._settle(None)

    def _settle(self, used: int | None) -> None:
        self._hold.member.on_loop(self._hold.member.ledger.settle, self._hold, used)

    async def lost(self) -> None:
        """Waits until the slots may belong to another process. The work that needs them must then stop."""
        await self._hold.changes.until(lambda: self._hold.lost)

    async def guard(self, work: Awaitable[T]) -> T:
        """Awaits `work`. If the reservation is lost or ends first, cancels it and raises `QuotaError`."""
        return await self._hold.guard(work)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.release()


class PendingReservation:
    """What `Quotas.reserve` returns. Await it, or use it in an `async with`."""

    def __init__(self, member: Member, request: Message, timeout: float | None) -> None:
        self._member = member
        self._request = request
        self._timeout = timeout

    async def _reserve(self) -> Reservation:
        if (stopwatch := current_stopwatch()) is None:
            return Reservation(await self._ask(self._request, self._timeout))

        # A task's timeout pauses while it waits for a quota, unless it has another reservation. Otherwise two tasks
        # that each have what the other wants would wait for ever.
        if stopwatch.reservations:
            return await self._reserve_in_task(stopwatch)

        stopwatch.quota_waits += 1
        try:
            with stopwatch.paused():
                return await self._reserve_in_task(stopwatch)
        finally:
            stopwatch.quota_waits -= 1

    async def _reserve_in_task(self, stopwatch: Stopwatch) -> Reservation:
        """Asks for the reservation, and retries through an outage until its timeout or the end of the attempt."""
        request = self._request | {"task": True}
        left = self._timeout
        deadline = math.inf if left is None else now() + left
        while True:
            try:
                hold = await self._ask(request, left)
            except QuotaError as error:
                if error.code not in TRANSIENT or now() >= deadline or stopwatch.is_over or self._member.ended:
                    raise
            else:
                hold.stopwatch = stopwatch
                stopwatch.reservations.add(hold)
                return Reservation(hold)

            with stopwatch.paused():
                await asyncio.sleep(min(RETRY_S, deadline - now()))
            if left is not None:
                left = max(0.0, deadline - now())
                request["wait_ms"] = round(left * 1000)

    async def _ask(self, request: Message, timeout: float | None) -> _ReservationState:
        member = self._member
        if not member.check_time() or member.channel.write is None:
            raise QuotaError("SHARDING_NOT_READY", member.unusable() or NO_LEASE)

        line, pending = member.channel.ask(request, None if timeout is None else timeout + ASK_TIMEOUT_S)
        hold = member.ledger.open[line] = _ReservationState(member, line)
        try:
            answer = await pending
            if answer["type"] == "error":
                wait_ms = answer.get("retry_after_ms")
                raise QuotaError(answer["code"], answer["message"], None if wait_ms is None else wait_ms / 1000)
            member.check_time()
            if hold.ended:
                raise hold.error()
        except BaseException:
            member.ledger.settle(hold, 0)
            raise

        hold.slots = bool(answer.get("slots"))
        return hold

    def __await__(self) -> Generator[Any, None, Reservation]:
        return self._reserve().__await__()

    async def __aenter__(self) -> Reservation:
        self._reservation = await self._reserve()
        return self._reservation

    async def __aexit__(self, *_: object) -> None:
        self._reservation.release()


class Quotas:
    """The cluster's quotas. They need this process's lease, but no shard."""

    def __init__(self, current_member: Callable[[], Member]) -> None:
        self._current_member = current_member

    def reserve(self, name: str, amount: int = 1, timeout: float | None = None) -> PendingReservation:
        """Reserves `amount` of the quota `name`, or raises `QuotaError`. Use it with `await` or `async with`.

        In a task, it also waits through an outage, and is refused if a budget is spent. The task's timeout pauses
        meanwhile, unless the task holds another reservation.

        Args:
            name: A quota that the manager defines.
            amount: The most units or slots that the work can use.
            timeout: How many seconds to wait at most. Without a timeout, the quota's `when_exhausted` decides whether
                it waits, and a wait ends with the lease.
        """
        if not isinstance(name, str) or not name.isprintable():
            raise ValueError(f"name must be the name of a quota, not {name!r}")
        request: Message = {"type": "reserve", "quota": name, "amount": whole_number("amount", amount)}
        if timeout is not None:
            request["wait_ms"] = milliseconds("timeout", timeout)
        return PendingReservation(self._current_member(), request, timeout)
