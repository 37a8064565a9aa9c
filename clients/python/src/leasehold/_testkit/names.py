"""Finds the timers or the tasks that a commit cancels."""

from typing import Generic, TypeVar

from .._core.channel import Message
from .tables import Name, name_in

T = TypeVar("T")


class Names(Generic[T]):
    """An index of timers or tasks: by the object that has set each, and then by its name, which may be `None`."""

    def __init__(self) -> None:
        self._objects: dict[Name, dict[str | None, dict[T, None]]] = {}
        self._places: dict[T, tuple[Name, str | None]] = {}

    def add(self, work: T, owner: Name, name: str | None) -> None:
        self._objects.setdefault(owner, {}).setdefault(name, {})[work] = None
        self._places[work] = (owner, name)

    def remove(self, work: T) -> None:
        owner, name = self._places.pop(work)
        names = self._objects[owner]
        del names[name][work]
        if not names[name]:
            del names[name]
        if not names:
            del self._objects[owner]

    def ended_by(self, commit: Message) -> list[T]:
        """The timers or tasks that `commit` deletes, cancels or replaces."""
        names = self._objects.get(name_in(commit), {})
        named = [*commit.get("cancels", ()), *(send["name"] for send in commit.get("sends", ()) if "name" in send)]
        ended = names if commit.get("delete") else dict.fromkeys(named)
        return [work for name in ended for work in names.get(name, ())]
