"""The slow path of admission: it waits for a shard, or finds out why the call is refused."""

import asyncio

from .channel import Message, failure
from .clock import now
from .member import Member
from .not_mine import NotMine, Owner, no_such_shard, unavailable, wrong_owner

# The holder does not announce the shards of other processes, so a call that waits asks again this often.
ASK_AGAIN_S = 0.02


def owner_in(location: Message) -> Owner | None:
    found = location.get("owner")
    return Owner(found["name"], found["address"], found["epoch"], bool(found.get("tunnelled"))) if found else None


class Locator:
    """Asks the holder where shards are. `name` is this executor's name, which refusals quote."""

    def __init__(self, member: Member, name: str) -> None:
        self._member = member
        self._name = name
        self._asking: dict[int, asyncio.Future[Message]] = {}

    async def locate(self, shard: int) -> Message:
        """The holder's `location`, or an `error`. Concurrent calls for one shard share a request."""
        if why := self._member.unusable():
            return failure("SHARDING_NOT_READY", why)

        if shard not in self._asking:
            _, answer = self._member.channel.ask({"type": "locate", "shard": shard})
            self._asking[shard] = answer
            answer.add_done_callback(lambda _: self._asking.pop(shard))
        return await asyncio.shield(self._asking[shard])

    def not_ready(self, shard: int, why: str) -> NotMine:
        return unavailable(shard, "SHARDING_NOT_READY", why, self._name)

    async def wait_or_refuse(self, shard: int, give_up: float) -> NotMine | None:
        """Returns `None` once the shard admits calls, or the refusal if it does not by the time `give_up`."""
        member = self._member
        if isinstance(shard, bool) or not isinstance(shard, int):
            raise TypeError(f"shard must be an int, not {shard!r}")
        if not 0 <= shard < member.known_shard_count():
            return no_such_shard(shard, member.shard_count)

        while True:
            await member.stall.wait()
            refusal = await self._refusal(shard)
            if self._admitting(shard):
                return None
            if refusal.owner is not None or refusal.parked or not now() < give_up or member.forked:
                return refusal

            await member.changes.until(lambda: self._admitting(shard), min(give_up - now(), ASK_AGAIN_S))
            if self._admitting(shard):
                return None

    def _admitting(self, shard: int) -> bool:
        return shard in self._member.serving and now() < self._member.deadline

    async def _refusal(self, shard: int) -> NotMine:
        here = self._member.assignments.get(shard)
        if here is not None and here.time_left():
            why = "its next owner has not taken over yet" if here.ending else "it is loading here"
            return unavailable(shard, "HANDOFF_IN_PROGRESS", f"shard {shard} is being handed off: {why}", self._name)

        location = await self.locate(shard)
        reason = location.get("reason", "SHARDING_NOT_READY")
        owner = owner_in(location)
        if reason == "WRONG_OWNER" and owner is not None:
            return wrong_owner(shard, owner, location["owner"].get("id"), location.get("revision"))
        return unavailable(shard, reason, location["message"], self._name, parked=bool(location.get("parked")))
