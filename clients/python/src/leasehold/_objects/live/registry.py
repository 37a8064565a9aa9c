"""Finds the instance of a key, or starts it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from ..errors import ObjectError
from ..owner.access import ShardLeft
from ..pacer import Pacer
from .back_off import BackOff
from .instance import Instance
from .lanes import SLICE_SCALE
from .model import LiveDefinition

if TYPE_CHECKING:
    from ..owner.store import Store

Name = tuple[LiveDefinition, str]


class Registry:
    """The instances of one membership."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._instances: dict[Name, Instance] = {}
        self.back_off = BackOff()
        self.pacer = Pacer(SLICE_SCALE, store.heartbeat)
        # The tasks of all instances. The event loop itself keeps no task from being collected.
        self.tasks: set[asyncio.Task[object]] = set()

    async def find(self, definition: LiveDefinition, key: str, *, is_socket: bool) -> Instance:
        """An instance that is loading or running. Raises `ShardLeft` if the shard does not admit the caller.

        A caller that is inside the shard may still use an instance during a hand-over, but not connect to it. The
        code of an instance that stops cannot use the next one, because each would wait for the other.
        """
        store = self._store
        while True:
            await store.wait_after_stall()
            assignment, _ = store.admit(key)
            if is_socket and assignment.ending:
                raise ShardLeft

            name = (definition, key)
            instance = self._instances.get(name)
            if instance is None:
                instance = Instance(store, assignment, definition, key, self.back_off.not_before(name))
                self._instances[name] = instance
                definition.instances += 1
            if instance.takes_arrivals:
                return instance
            if instance.waits_for_caller and not is_socket:
                why = "the instance is stopping, so its own handlers cannot call use; they have the model already"
                raise ObjectError("TURN_CANCELLED", f"{instance}: {why}")
            await instance.wait_until_gone()

    def forget(self, instance: Instance) -> None:
        del self._instances[instance.definition, instance.key]
        instance.definition.instances -= 1
