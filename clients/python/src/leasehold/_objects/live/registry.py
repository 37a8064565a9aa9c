"""Finds the instance of a key, or starts it.

Stock clients return at once, whatever the close code. So after a key's load or save has failed, its next instance waits
before it loads, and those clients wait in it.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import TYPE_CHECKING, NamedTuple

from ..._core.clock import now
from ..errors import ObjectError
from ..owner.access import ShardLeft
from .instance import Instance
from .model import LiveDefinition

if TYPE_CHECKING:
    from ..owner.store import Store

# The pause after a key's first failure. It doubles with each further one.
FIRST_PAUSE_S = 0.25
MAX_PAUSE_S = 10.0
# A key's failures are forgotten this long after the last, or sooner if more keys than `MAX_FAILING_KEYS` have failed.
FORGET_S = 30.0
MAX_FAILING_KEYS = 10_000

Name = tuple[LiveDefinition, str]


class Failure(NamedTuple):
    at: float
    pause: float


class Registry:
    """The instances of one membership."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._instances: dict[Name, Instance] = {}
        # The last failure of each key, the oldest first.
        self._failures: OrderedDict[Name, Failure] = OrderedDict()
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
                instance = self._instances[name] = Instance(store, assignment, definition, key, self._not_before(name))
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

    def count_failure(self, instance: Instance) -> None:
        self._forget_old_failures()
        name = (instance.definition, instance.key)
        last = self._failures.pop(name, None)
        pause = FIRST_PAUSE_S if last is None else min(2 * last.pause, MAX_PAUSE_S)
        self._failures[name] = Failure(now(), pause)

    def _not_before(self, name: Name) -> float:
        self._forget_old_failures()
        last = self._failures.get(name)
        return 0.0 if last is None else last.at + last.pause

    def _forget_old_failures(self) -> None:
        failures = self._failures
        long_ago = now() - FORGET_S
        while failures and (len(failures) > MAX_FAILING_KEYS or next(iter(failures.values())).at < long_ago):
            failures.popitem(last=False)
