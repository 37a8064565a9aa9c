"""One client of an instance: it runs that client's handlers in order, and decides when the client is listed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Generic, TypeVar

from ..scheduler import note_activity
from .closing import TOO_LARGE, Close, checked_close, report
from .handlers import run_handler
from .pump import Outbox, Pump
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
        # While `connect` runs, the messages that events have caused.
        self._postponed: Outbox | None = None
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

    def close(self, code: int = 1000, reason: str = "") -> None:
        """Closes the connection behind what was sent. No further message of it is handled.

        Args:
            code: A close code of WebSocket. Use 4000 to 4999 to tell the client not to return.
            reason: For the client. It is cut to 123 bytes.
        """
        self._close_in_order(checked_close(code, reason))

    def _close_in_order(self, close: Close) -> None:
        if not self._is_dismissed:
            self._send_postponed()
            self._dismiss()
            self._instance.gate.add(partial(self._pump.close, close))

    def _dismiss(self) -> None:
        self._is_dismissed = True
        self._pump.stop_input()
        self._unlist()

    def _client_gone(self) -> None:
        self._unlist()
        self._pump.input_changes.notify()
        if not self._has_begun and not self._pump.takes_input and not self._pump.inbox:
            self._instance.remove(self)

    def _unlist(self) -> None:
        self._is_open = False
        self._postponed = None
        self._instance.unlist(self)

    def _postpone(self, data: Data, size: int) -> bool:
        """Keeps an event's message until `connect` has ended, and returns `True`, if `connect` is running."""
        if self._postponed is None:
            return False

        self._postponed.add(data, size)
        if self._postponed.is_too_full():
            self._pump.give_up()
        return True

    def _send_postponed(self) -> None:
        postponed = self._postponed
        self._postponed = None
        if postponed is not None:
            for data, size in postponed.messages:
                self._instance.gate.add(partial(self._pump.write, data, size), size)

    def _begin(self) -> None:
        """Call it once the instance has loaded."""
        self._has_begun = True
        self._instance.start_task(self._serve())

    async def _serve(self) -> None:
        instance = self._instance
        try:
            if self._is_dismissed or not await self._connect():
                return
            await self._handle_messages()

            # An instance that stops keeps its connections open until their last messages are saved and answered.
            self._is_drained = True
            instance.note_progress()
            await self._pump.input_changes.until(lambda: not self._is_open)
            await self._run("disconnect", instance.model.disconnect)
        finally:
            instance.remove(self)

    async def _connect(self) -> bool:
        if self._is_open:
            self._instance.enlist(self)
            self._postponed = Outbox()

        has_returned = await self._run("connect", self._instance.model.connect)
        self._send_postponed()
        return has_returned

    async def _handle_messages(self) -> None:
        instance = self._instance
        pump = self._pump
        while not self._is_dismissed and (pump.inbox or pump.takes_input):
            if not pump.inbox:
                await pump.input_changes.until(lambda: pump.inbox or not pump.takes_input)
                continue

            _, size = pump.inbox[0]
            share = await instance.budget.take(size)
            if not self._is_dismissed:
                instance.assignment.count_call()
                note_activity()
                await self._run("message", instance.model.message, pump.take_message())
            instance.budget.give_back(share)

        if pump.has_read_too_much:
            self._close_in_order(TOO_LARGE)

    async def _run(self, step: str, handler: Callable[..., object], *arguments: object) -> bool:
        """Runs a handler, and returns whether it has returned. If it raises, the connection is closed."""
        try:
            await run_handler(handler, self, *arguments)
        except Exception as error:  # noqa: BLE001 - it is reported, and fails only this connection
            # A client that `connect` refuses must not hear the events that came meanwhile.
            self._postponed = None
            self._close_in_order(report(error, self._instance, step))
            return False
        return True
