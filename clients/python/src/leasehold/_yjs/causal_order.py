"""Finds the structs of an update that a document can take, and an order in which it can take them."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from .author import Author
from .update import Id, Struct


class CausalOrder:
    def __init__(self, structs: list[Struct], authors: Mapping[int, Author]) -> None:
        # The new structs that fit. Each comes after those that it builds on.
        self.structs: list[Struct] = []
        # The other new ones, and what they need first.
        self.rest: list[Struct] = []
        self.needed: set[Id] = set()
        self._authors = authors
        self._new_ends: dict[int, int] = {}
        self._queues: dict[int, deque[Struct]] = {}
        for struct in structs:
            if struct.client not in self._queues:
                self._queues[struct.client] = deque()
            self._queues[struct.client].append(struct)

        for client, queue in self._queues.items():
            if queue:
                self._take_up_to(client, max(it.end for it in queue))

    def end_of(self, client: int) -> int:
        """The first clock of `client` that neither the document nor `structs` has."""
        if client in self._new_ends:
            return self._new_ends[client]
        return self._authors[client].end if client in self._authors else 0

    def _take_up_to(self, first_client: int, first_goal: int) -> None:
        # Each client here waits for the next one to reach its goal.
        goals = {first_client: first_goal}
        while goals:
            client = next(reversed(goals))
            needed = self._advance(client, goals[client])
            if needed is None:
                goals.popitem()
            elif needed[0] in goals or not self._queues.get(needed[0]):
                self._give_up(goals, needed)
                return
            else:
                goals[needed[0]] = needed[1] + 1

    def _advance(self, client: int, goal: int) -> Id | None:
        """Takes structs of `client` until it has the clocks below `goal`. If it cannot, it returns what it needs first."""
        queue = self._queues[client]
        end = self.end_of(client)
        while end < goal:
            if not queue or queue[0].clock > end:
                return (client, end)

            if queue[0].end > end:
                struct = queue[0].slice(end, queue[0].end)
                for needed in (struct.origin, struct.right_origin, struct.parent):
                    if needed is not None and needed[1] >= self.end_of(needed[0]):
                        return needed
                self.structs.append(struct)
                end = struct.end
                self._new_ends[client] = end
            queue.popleft()
        return None

    def _give_up(self, goals: Mapping[int, int], needed: Id) -> None:
        self.needed.add(needed)
        for client in goals:
            self.rest += self._queues[client]
            self._queues[client].clear()
