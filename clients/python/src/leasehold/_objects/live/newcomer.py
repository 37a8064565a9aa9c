"""Keeps the room from a client whose `connect` may still refuse it.

The client hears nothing until its `connect` sends to it or returns. What others have sent meanwhile then goes first.
Events stay behind all that `connect` sends, since they follow the snapshot that it may be reading.

This is decided when a message leaves the gate, which is after the end of its step. So a `connect` that sends a reason
and closes the connection in one step has refused the client before anything is written.
"""

from enum import Enum, auto

from .outbox import Outbox
from .pump import Pump
from .sockets import Data


class Origin(Enum):
    """What has sent a message, as one connection sees it."""

    OWN_CONNECT = auto()
    EVENT = auto()
    OTHER = auto()


class Newcomer:
    def __init__(self, pump: Pump) -> None:
        self._pump = pump
        self._others = Outbox()
        self._events = Outbox()
        # Whether a message of `connect` has been written.
        self._is_greeted = False
        self._is_refused = False

    def refuse(self) -> None:
        """From now on, only the messages of `connect` itself are written."""
        self._is_refused = True
        self._others = Outbox()
        self._events = Outbox()

    def write(self, data: Data, size: int, burst: int, origin: Origin) -> None:
        if origin is Origin.OWN_CONNECT:
            self._is_greeted = True
            self._write_held(self._others, burst)
            self._pump.write(data, size, burst)
            return
        if self._is_refused:
            return
        if origin is Origin.OTHER and self._is_greeted:
            self._pump.write(data, size, burst)
            return

        held = self._events if origin is Origin.EVENT else self._others
        held.add(data, size, burst)
        if held.is_too_full():
            self._pump.give_up()

    def admit(self, burst: int) -> None:
        """Call it behind the last message of a `connect` that has returned."""
        self._write_held(self._others, burst)
        self._write_held(self._events, burst)

    def _write_held(self, held: Outbox, burst: int) -> None:
        while held.messages:
            data, size = held.messages[0]
            held.remove_first()
            self._pump.write(data, size, burst)
