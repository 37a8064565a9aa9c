"""The objects of one process. The declared kinds last as long as the process, but each join gets a new cache."""

from collections.abc import Callable
from typing import Any

from .._core.errors import InvalidOption
from .._core.interface import Membership
from .caller.requests import Requests
from .definitions.definition import Definition
from .definitions.task import TaskDefinition
from .owner.store import Store

MAX_TASKS = 1024


class Runtime:
    """Implements `requests.Binding`."""

    def __init__(self, membership: Membership, options: dict[str, Any], rename_options: Callable[[str], str]) -> None:
        """`rename_options` rewrites a message of the holder, so that it names options as the service does."""
        self._options = options
        self._rename_options = rename_options
        self._kinds: dict[str, Definition] = {}
        self.store = Store(membership, options, self._kinds, rename_options)

    @property
    def requests(self) -> Requests:
        return self.store.requests

    def store_for(self, membership: Membership) -> Store:
        """The store of `membership`. A new membership gets a new store, with an empty cache."""
        if membership is not self.store.membership:
            self.store = Store(membership, self._options, self._kinds, self._rename_options)
        return self.store

    def declare(self, kind: Definition) -> None:
        if kind.name not in self._kinds:
            self._check_room_for_tasks(len(kind.tasks))
        if self._kinds.setdefault(kind.name, kind) is not kind:
            raise InvalidOption(f"kind {kind.name} is declared already; keep what the first call returned")

        store = self.store
        if store.channel.write is not None:
            store.membership.on_loop(lambda: store.announce(kind))

    def add_task(self, task: TaskDefinition[*tuple[Any, ...]]) -> None:
        self._check_room_for_tasks(1)
        store = self.store
        if store.channel.write is not None:
            store.membership.on_loop(lambda: store.attempts.announce(task))

    def _check_room_for_tasks(self, more: int) -> None:
        if sum(len(kind.tasks) for kind in self._kinds.values()) + more > MAX_TASKS:
            raise InvalidOption(f"the kinds of one process may define {MAX_TASKS} tasks at most")

    def kind_names(self) -> list[str]:
        return sorted(self._kinds)

    def needed_features(self) -> set[str]:
        return {feature for kind in list(self._kinds.values()) for feature in kind.needed_features}

    def metrics(self) -> str:
        """The metrics that the holder cannot know, in the OpenMetrics text format."""
        if not self._kinds:
            return ""
        store = self.store
        cache = self.store.cache
        turns = {
            f'_total{{kind="{kind.name}",outcome="{outcome}"}}': count
            for kind in list(self._kinds.values())
            for outcome, count in kind.turns.items()
        }
        families = [
            ("turns", "counter", "Turns by kind and outcome.", turns),
            ("waiting_turns", "gauge", "Turns that wait for their key.", {"": store.waiting_turns}),
            ("cached", "gauge", "Objects in memory.", {"": len(cache.objects)}),
            ("cached_bytes", "gauge", "Encoded size of the objects in memory.", {"": cache.bytes}),
            ("evictions", "counter", "Objects that left a full cache or were idle.", {"_total": cache.evictions}),
        ]

        live = {f'{{kind="{kind.name}"}}': kind.live for kind in list(self._kinds.values()) if kind.live is not None}
        if live:
            instances = {labels: it.instances for labels, it in live.items()}
            connections = {labels: it.connections for labels, it in live.items()}
            families.append(("live_instances", "gauge", "Live instances in memory.", instances))
            families.append(("live_connections", "gauge", "Connections of live instances.", connections))

        lines = []
        for name, form, meaning, samples in families:
            lines += [f"# HELP leasehold_objects_{name} {meaning}\n", f"# TYPE leasehold_objects_{name} {form}\n"]
            lines += [f"leasehold_objects_{name}{suffix} {value}\n" for suffix, value in samples.items()]
        return "".join(lines)
