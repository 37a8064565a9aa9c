"""What a service's routes call to reach the instance of a key."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from ..._core.callbacks import is_failure
from ..._core.caller import Caller, current, noted
from ..._core.interface import Call
from ..._core.not_mine import NotMine
from ..._core.watch.work import watch_steps
from ..definitions.definition import MAX_KEY_BYTES, check_key
from ..errors import ObjectError, OutcomeUnknown
from ..idempotency import check_repeat
from ..owner.access import ShardLeft
from ..owner.block import refuse_inside_turn
from ..scheduler import note_activity
from .closing import MOVED, NOT_FOUND, NOT_ROUTED, Close, checked_close
from .document import Document
from .instance import Instance, Stage
from .lanes import Lanes
from .model import Live, LiveDefinition
from .pump import Pump
from .sockets import Socket, WebSocket, opened

if TYPE_CHECKING:
    from ..owner.store import Store

L_co = TypeVar("L_co", bound=Live[Any], covariant=True)
V = TypeVar("V")
R = TypeVar("R")


class LiveObjects(Generic[L_co]):
    """The live objects of one kind. `Kind.live` makes it. Use it on the shards' event loop, at the key's owner."""

    def __init__(self, definition: LiveDefinition, store: Callable[[], Store]) -> None:
        self._definition = definition
        self._store = store

    async def accept(self: LiveObjects[Live[V]], key: str, socket: Socket | WebSocket, value: V) -> None:
        """Makes `socket` a connection of the key's instance, and returns when the socket has closed.

        If the instance fails or is not here, it closes the socket and does not raise. The client should return after
        the codes 1011 to 1013, and not after 1009 or a code from 4000 on. Cancelling counts as the client's close.

        Args:
            key: The object's key. Behind a gateway, it must be the key that the request was routed by.
            socket: A `WebSocket` of Starlette or FastAPI, or any `Socket`. Check its user first.
            value: Becomes the connection's `value`.
        """
        store = self._store()
        definition = self._definition
        lanes = Lanes(store.live.pacer, key)
        pump = Pump(await opened(socket), key, definition.max_message_bytes, definition.reporter, lanes)
        caller = current.get()
        if caller is not None:
            caller.begin_connection(pump)

        try:
            found = await self._find_for_socket(store, key)
            if isinstance(found, Instance):
                await found.serve(pump, value)
            else:
                pump.close(found)
                await pump.run()
        finally:
            if caller is not None:
                caller.end_connection()

    async def _find_for_socket(self, store: Store, key: str) -> Instance | Close:
        try:
            if self._is_routed_without_key(store, key):
                return NOT_ROUTED
            return await store.live.find(self._definition, key, is_socket=True)
        except (ShardLeft, NotMine):
            return MOVED
        except ObjectError as bad_key:
            return checked_close(NOT_FOUND.code, bad_key.message)

    @overload
    async def use(self, key: str, function: Callable[[L_co], Awaitable[R]]) -> R: ...
    @overload
    async def use(self, key: str, function: Callable[[L_co], R]) -> R: ...
    async def use(self, key: str, function: Callable[[L_co], Any]) -> Any:
        """Calls `function` with the key's instance, which is loaded if necessary.

        The function's result or error waits as a send does, until the model's changes are stored. If the instance ends
        before that, this raises `OutcomeUnknown`. If the function has not run, it raises `NotMine` or `ObjectError`.
        If it gives `store` an update that cannot be stored, this raises `INVALID_STATE`, and its unsaved changes are lost.

        Args:
            key: The object's key. Behind a gateway, it must be the key that the request was routed by.
            function: It may be `async`. Let it return a copy, since the model may change while the result waits.
        """
        store = self._store()
        note_activity()
        try:
            refuse_inside_turn("use", "publish an event instead")
            check_repeat(None)
            if self._is_routed_without_key(store, key):
                raise ObjectError("INVALID_FIELD", NOT_ROUTED.reason, NOT_ROUTED.reason)

            while True:
                instance = await store.live.find(self._definition, key, is_socket=False)
                with instance.in_use():
                    if await _has_loaded(instance):
                        return await _run(instance, function)
        except ShardLeft:
            raise await store.refusal(key) from None
        except ObjectError as error:
            noted(error)
            raise

    def _is_routed_without_key(self, store: Store, key: str) -> bool:
        """Whether the request has reached this process by chance. That is refused even at the owner, so it is seen.

        A key that `new_key` has made for the request needs no routing. Raises `ObjectError` for an invalid key.
        """
        caller = current.get()
        if caller is None or not caller.is_routed_without_key:
            return False

        check_key("key", key, MAX_KEY_BYTES)
        if caller.new_key_shards and store.membership.shard_of(key) in caller.new_key_shards:
            return False

        self._definition.reporter.not_routed()
        return True

    def __repr__(self) -> str:
        return f"<LiveObjects of kind {self._definition.kind.name}>"


async def _has_loaded(instance: Instance) -> bool:
    """Waits for the load, and raises its error. Returns `False` if the key's next instance is worth a try."""
    await instance.changes.until(lambda: instance.stage is not Stage.LOADING)
    await instance.store.heartbeat.wait()
    await instance.assignment.confirm()
    if instance.stage is Stage.OBSOLETE:
        return False
    if not instance.has_ended:
        return True

    if instance.error is not None:
        raise instance.error
    if instance.assignment.ending:
        raise ShardLeft
    return False


def _enter_shard(instance: Instance) -> Call | None:
    """Admits a `use` that the instance has taken, even if a hand-over has begun during the load.

    The instance holds the shard and waits for its uses, so the caller counts as being inside already.
    """
    assignment = instance.assignment
    caller = current.get() or Caller()
    token = current.set(caller)
    caller.held.append(assignment)
    try:
        return instance.store.membership.admit(assignment.shard)
    finally:
        caller.held.remove(assignment)
        current.reset(token)


async def _run(instance: Instance, function: Callable[[Any], Any]) -> Any:
    call = _enter_shard(instance)
    if call is None:
        raise ShardLeft

    # An update that was refused before the function began is not its fault.
    document = instance.document
    if document is not None and document.refusal is not None:
        document = None

    work = instance.work("use")
    try:
        with work.marked():
            result = function(instance.model)
            if inspect.isawaitable(result):
                result = await watch_steps(result, work)
    except BaseException as error:
        # An error can show unsaved changes just as a result can.
        if is_failure(error):
            await _pass_gate(instance, document)
        raise
    else:
        await _pass_gate(instance, document)
        return result
    finally:
        call.end()


async def _pass_gate(instance: Instance, document: Document | None) -> None:
    """Waits for the save. It raises at once if `document` has got an update that cannot be stored."""
    if document is not None:
        document.blame_use()
    if not await instance.gate.passed():
        raise OutcomeUnknown("OUTCOME_UNKNOWN", f"{instance}: the instance ended before it had saved")
