"""Live objects through a stall and an operator's commands, against a holder whose lines the test writes."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from leasehold import Kind, Live
from leasehold.testkit import LiveClient
from live_boards import is_quiet, rest_of
from support import PATIENCE_S, join, scripted, until
from test_stalls import OWN, asked, decide, stall  # noqa: F401 - `stall` is a fixture


class Counter(Live):
    def load(self, counter):
        self.count = counter.state

    def save(self, counter):
        counter.state = self.count

    def message(self, connection, data):
        if data == "add":
            self.count += 1
            self.changed()
        connection.send(str(self.count))


async def answer(second, request, **fields):
    second.send({"to": (await second.request(request))["line"], **fields})


@asynccontextmanager
async def connected(is_stored=True):
    """The holder, and a client of a counter that is at 5."""
    kind = Kind("counter", initial=lambda: 0 if is_stored else 5)
    row = {"version": 3, "json": "5"} if is_stored else {"version": 0}
    async with (
        asyncio.timeout(PATIENCE_S),
        scripted() as holder,
        join(holder, store="sqlite:x.db", store_timeout=3600, kinds=[kind]) as shards,
    ):
        try:
            counters = kind.live(Counter)
            holder.say(own=OWN, shard_count=1)
            await until(shards.held)
            client = LiveClient(lambda socket: counters.accept("a", socket, None), PATIENCE_S)
            client.send("read")
            await answer(holder.objects, "load", type="object", **row)
            assert await client.receive() == "5"
            yield holder, client
        finally:
            holder.lets_go = True


@pytest.mark.parametrize("goes_on", [True, False])
@pytest.mark.parametrize("message", ["read", "add"])
async def n2_after_a_stall_nothing_leaves_until_the_holder_has_kept_the_shard(stall, message, goes_on):  # noqa: F811
    async with connected() as (holder, client):
        stall()
        client.send(message)
        await asked(holder)
        assert await is_quiet(client) and not holder.objects.sent("commit")

        decide(holder, goes_on)
        if not goes_on:
            assert await rest_of(client) == ([], 1012) and not holder.objects.sent("commit")
        elif message == "read":
            assert await client.receive() == "5"
        else:
            await answer(holder.objects, "commit", type="committed", version=4)
            assert await client.receive() == "6"


@pytest.mark.parametrize(
    ("is_stored", "fields", "row", "code"),
    [
        (True, {"deletes": True}, {"type": "object", "version": 0}, 4410),
        (True, {}, {"type": "object", "version": 4, "json": "5"}, None),
        (True, {}, {"type": "error", "code": "OUTCOME_UNKNOWN", "message": "no answer"}, 1012),
        (False, {"deletes": True}, {"type": "object", "version": 0}, 4410),
        (False, {}, {"type": "object", "version": 0}, None),
    ],
)
async def n1_case_110_an_operators_delete_ends_the_instance_and_other_commands_do_not(is_stored, fields, row, code):
    async with connected(is_stored) as (holder, client):
        holder.objects.send({"type": "operation", "run": 1, "kind": "counter", "key": "a", "epoch": 7} | fields)
        await answer(holder.objects, "operate", **row)
        await holder.objects.request("ran")
        if code is None:
            client.send("read")
            assert await client.receive() == "5"
        else:
            assert await client.closed() == code
