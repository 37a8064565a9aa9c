"""One client of an instance: it runs that client's handlers in order, and decides when the client is listed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Generic, TypeVar

from ..._core.callbacks import is_failure
from ..scheduler import note_activity
from .closing import TOO_LARGE, Close, checked_close, close_for
from .handlers import HandlerRun, running
from .newcomer import Newcomer, Origin
from .pump import Pump
from .sockets import Data

if TYPE_CHECKING:
    from .instance import Instance
    from .model import Live

V = TypeVar("V")


class Connection(Generic[V]):
    """One client of a live object. `LiveObjects.accept` makes it."""

    def __init__(self, instance: Instance, pump: Pump, value: V) -> None:
        self.value: V = value
        """What the route gave to `accept`, such as the user. You may assign another."""
        self._instance = instance
        self._pump = pump
        self._has_begun = False
        # Whether neither side has closed the connection.
        self._is_open = True
        # Whether this side has closed it. Its waiting messages are then dropped.
        self._is_dismissed = False
        # Whether `connect` and all messages that will ever be handled have been.
        self._is_drained = False
        self._is_connecting = False
        # It is set from the start of `connect` until all that this has sent has left the gate.
        self._newcomer: Newcomer | None = None
        pump.on_gone = self._client_gone

    @property
    def live(self) -> Live[V]:
        """The instance that this connection belongs to."""
        return self._instance.model

    @property
    def is_open(self) -> bool:
        """Whether neither side has closed the connection."""
        return self._is_open

    def send(self, data: str | bytes) -> None:
        """Queues a message, which leaves once the model's changes are stored. It does nothing after a close."""
        self._instance.send([self] if self._is_open else [], data)

    async def drain(self) -> None:
        """Waits until the socket has taken all that was sent to it, or the connection is closed.

        Await it between the parts of a long history. It stops the clock of the calling handler, which has 30 seconds
        again afterwards.
        """
        is_taken = False

        def note_taken() -> None:
            nonlocal is_taken
            is_taken = True
            self._pump.changes.notify()

        self._instance.gate.add(partial(self._pump.after_output, note_taken))
        run = running.get()
        with nullcontext() if run is None else run.without_limit():
            await self._pump.changes.until(lambda: is_taken or not self._is_open)

    def close(self, code: int = 1000, reason: str = "") -> None:
        """Closes the connection behind what was sent. No further message of it is handled.

        Args:
            code: A close code of WebSocket. Use 4000 to 4999 to tell the client not to return.
            reason: For the client. It is cut to 123 bytes.
        """
        self._close_in_order(checked_close(code, reason))

    def _close_in_order(self, close: Close) -> None:
        if not self._is_dismissed:
            self._dismiss()
            self._instance.gate.add(partial(self._pump.close, close))

    def _dismiss(self) -> None:
        self._is_dismissed = True
        self._pump.drop_input()
        self._unlist()

    @property
    def _is_abandoned(self) -> bool:
        """Whether the client has left, and no message of it waits. If its `connect` has not run, it needs none."""
        return not self._is_open and not self._pump.takes_input and not self._pump.inbox

    def _client_gone(self) -> None:
        self._unlist()
        self._pump.changes.notify()
        if not self._has_begun and self._is_abandoned:
            self._instance.remove(self)

    def _unlist(self) -> None:
        self._is_open = False
        if self._is_connecting and self._newcomer is not None:
            self._newcomer.refuse()
        self._instance.unlist(self)

    def _write(self, data: Data, size: int, sender: HandlerRun | None) -> None:
        """Takes a message that has left the gate."""
        burst = self._instance.gate.burst
        if self._newcomer is None:
            self._pump.write(data, size, burst)
        else:
            self._newcomer.write(data, size, burst, self._origin_of(sender))

    def _origin_of(self, sender: HandlerRun | None) -> Origin:
        if sender is None:
            return Origin.OTHER
        if sender.step == "connect" and sender.connection is self:
            return Origin.OWN_CONNECT
        return Origin.EVENT if sender.step == "event" else Origin.OTHER

    def _begin(self) -> None:
        """Call it once the instance has loaded."""
        self._has_begun = True
        self._instance.start_task(self._serve())

    async def _serve(self) -> None:
        instance = self._instance
        try:
            await self._wait_among_arrivals()
            if self._is_dismissed or self._is_abandoned or instance.is_obsolete:
                return
            if not await self._connect():
                return
            await self._handle_messages()

            # An instance that stops keeps its connections open until their last messages are saved and answered.
            self._is_drained = True
            instance.note_progress()
            await self._pump.changes.until(lambda: not self._is_open)
            await self._wait_among_arrivals()
            await self._run("disconnect", instance.model.disconnect)
        finally:
            instance.remove(self)

    async def _wait_among_arrivals(self) -> None:
        """Waits until `connect` or `disconnect` may run."""
        gate = self._instance.gate
        lanes = self._pump.lanes
        await lanes.pacer.wait(lanes.arrivals)
        while not gate.has_room:
            await gate.changes.until(lambda: gate.has_room)
            await lanes.pacer.wait(lanes.arrivals)

    async def _connect(self) -> bool:
        instance = self._instance
        if self._is_open:
            instance.enlist(self)
        newcomer = self._newcomer = Newcomer(self._pump)

        self._is_connecting = True
        has_returned = await self._run("connect", instance.model.connect)
        self._is_connecting = False

        if self._is_open:
            instance.gate.add(partial(self._admit, newcomer))
        return has_returned

    def _admit(self, newcomer: Newcomer) -> None:
        self._newcomer = None
        newcomer.admit(self._instance.gate.burst)

    async def _handle_messages(self) -> None:
        instance = self._instance
        pump = self._pump
        lanes = pump.lanes
        while pump.inbox or pump.takes_input:
            if not pump.inbox:
                await pump.changes.until(lambda: pump.inbox or not pump.takes_input)
                continue

            _, size = pump.inbox[0]
            share = await instance.budget.take(size)
            try:
                if not lanes.pacer.try_pass(lanes.traffic):
                    await lanes.pacer.wait(lanes.traffic)
                # The input may have been dropped during those waits.
                if pump.inbox:
                    instance.assignment.count_call()
                    note_activity()
                    await self._run("message", instance.model.message, pump.take_message())
            finally:
                instance.budget.give_back(share)

        if pump.has_read_too_much:
            self._close_in_order(TOO_LARGE)

    async def _run(self, step: str, handler: Callable[..., object], *arguments: object) -> bool:
        """Runs a handler, and returns whether it has returned. If it raises, the connection is closed."""
        instance = self._instance
        try:
            await HandlerRun(step, self).call(instance.work(step), handler, self, *arguments)
        except BaseException as error:
            if not is_failure(error):
                raise
            close = close_for(error, step)
            instance.reporter.failed(instance.key, step, error, close)
            instance.record.raised(step, error, close)
            self._close_in_order(close)
            return False
        instance.record.succeeded(step)
        return True
