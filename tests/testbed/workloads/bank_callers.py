"""The bank's callers and followers. They note what they are told.

A caller asks the gateway or any executor, so most calls go from one language to another. A follower stays with one.
"""

import collections
import contextlib
import functools
import json
import random
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPResponse

from testbed.calls import BROKEN, Answer, call, connect, send
from testbed.checks import say
from testbed.stores.sql import Postgres
from testbed.waiting import PATIENCE, poll, wait_for
from testbed.workloads.bank_judge import (
    ACCOUNTS,
    OPENING_BALANCE,
    Entry,
    Follower,
    Notes,
    Read,
    State,
    Stored,
    Transfer,
    violations,
)

WRITERS, READERS = 8, 4
PAUSE, LOOK_PAUSE = 0.05, 0.2
# A caller then asks elsewhere, while its first attempt may still run.
ATTEMPT = 5
# Half of the calls go to these, so that turns queue and a stale read would be seen.
BUSY_ACCOUNTS = ACCOUNTS[:20]
# Each of these keeps paying the next, so that messages queue while their receiver is away. All are followed.
RING = ACCOUNTS[:4]
REPEATED_SHARE = 0.1
WORTH_RETRYING = (429, 502, 503, 504)

Order = tuple[str, str, int]


def some_account() -> str:
    return random.choice(random.choice((ACCOUNTS, BUSY_ACCOUNTS)))


def any_order() -> Order:
    return some_account(), some_account(), random.randint(1, 300)


def order_in_ring(place: int) -> Order:
    return RING[place - 1], RING[place], random.randint(1, 5)


class Callers:
    def __init__(self, gateway: str, executors: dict[str, str], notes: Notes) -> None:
        self.gateway, self.executors, self.notes = gateway, executors, notes
        self.stopped, self.closed = threading.Event(), threading.Event()
        # The executor that a load balancer has taken out.
        self.avoided: str | None = None
        self.retried: list[str] = []
        orders = [any_order] * WRITERS + [functools.partial(order_in_ring, it) for it in range(len(RING))]
        notes.followers += [Follower(executor, account) for executor in executors for account in RING]
        pool = ThreadPoolExecutor(len(orders) + READERS + len(notes.followers))
        self.loops = [pool.submit(self.keep_transferring, it) for it in orders]
        self.loops += [pool.submit(self.keep_reading) for _ in range(READERS)]
        self.following = [pool.submit(self.keep_following, it) for it in notes.followers]
        pool.shutdown(wait=False)

    def insist(self, request: str, body: object = None, **headers: str) -> tuple[Answer, float]:
        """Repeats a call until its answer is final. Returns that, and when the last attempt began."""

        def attempt() -> tuple[Answer, float] | None:
            assert not self.closed.is_set(), "the demo has ended"
            addresses = [self.gateway, *(it for name, it in self.executors.items() if name != self.avoided)]
            began = time.monotonic()
            try:
                with contextlib.closing(connect(random.choice(addresses), timeout=ATTEMPT)) as connection:
                    answer = call(connection, request, body, **headers)
            except BROKEN:
                self.retried.append("no answer")
                return None
            if answer.status in WORTH_RETRYING:
                self.retried.append(answer.error[1])
                return None
            return answer, began

        return wait_for(f"an answer to {request}", attempt, PAUSE)

    def transfer(self, order: Order, key: str) -> int | None:
        """Its number, unless it is rejected."""
        source, target, amount = order
        request, body = f"POST /accounts/{source}/transfers", {"to": target, "amount": amount}
        answer, _ = self.insist(request, body, Idempotency_Key=key)
        if answer.status == 422:
            assert json.loads(answer.text).get("code") == "INSUFFICIENT_FUNDS", answer.text
            return None
        return int(answer.value["number"])

    def keep_transferring(self, next_order: Callable[[], Order]) -> None:
        answered: collections.deque[tuple[Order, str, int | None]] = collections.deque(maxlen=100)
        while not self.stopped.wait(PAUSE):
            order, key = next_order(), str(uuid.uuid4())
            if (number := self.transfer(order, key)) is not None:
                self.notes.transfers.append((Transfer(*order, number), time.monotonic()))
            answered.append((order, key, number))
            if random.random() < REPEATED_SHARE:
                order, key, first = random.choice(answered)
                again = self.transfer(order, key)
                assert again == first, f"the transfer {order} got the number {first}, and its repeat {again}"

    def keep_reading(self) -> None:
        while not self.stopped.wait(PAUSE):
            self.read(some_account())

    def read(self, account: str) -> State:
        answer, began = self.insist(f"GET /accounts/{account}")
        state = State(**answer.value)
        self.notes.reads.append(Read(account, state, began, time.monotonic()))
        return state

    def keep_following(self, follower: Follower) -> None:
        headers: dict[str, str] = {}
        while not self.closed.wait(PAUSE):
            seen = len(follower.entries)
            connection = connect(self.executors[follower.executor], timeout=10 * PATIENCE)
            with contextlib.suppress(*BROKEN), contextlib.closing(connection):
                response = send(connection, f"GET /accounts/{follower.account}/ledger", **headers).getresponse()
                assert response.status in (200, *WORTH_RETRYING), (follower.executor, response.status, response.read())
                while event := next_event(response):
                    follower.entries.append(Entry(**json.loads(event["data"])))
                    headers["Last_Event_ID"] = event["id"]
            if len(follower.entries) > seen:
                follower.breaks.append(time.monotonic())

    def check(self) -> None:
        """Fails if a caller or a follower has failed."""
        for loop in (*self.loops, *self.following):
            if loop.done():
                loop.result()

    def make(self, transfers: int) -> None:
        """Waits for so many more transfers."""
        wanted = len(self.notes.transfers) + transfers

        def made() -> bool:
            self.check()
            return len(self.notes.transfers) >= wanted

        wait_for(f"{transfers} transfers", made, PAUSE)

    def finish(self) -> None:
        """Returns when each call has its answer. The followers go on."""
        self.stopped.set()
        for loop in self.loops:
            loop.result(2 * PATIENCE)

    def judge(self, url: str) -> None:
        """Compares what they were told with the database at `url`."""
        notes = self.notes
        self.finish()
        say("the callers have stopped; the last messages are delivered")
        stored = read_stored(url)
        with ThreadPoolExecutor(READERS) as pool:
            reads = zip(ACCOUNTS, pool.map(self.read, ACCOUNTS), strict=True)
            found = [f"{account}: a read differs from the row" for account, it in reads if it != stored.row(account)]
        poll(lambda: all(len(it.entries) >= stored.row(it.account).last for it in notes.followers))
        self.check()
        found += violations(stored, notes)
        assert not found, "\n  ".join([f"{len(found)} violations", *found[:20]])
        say(f"errors that callers retried: {dict(collections.Counter(self.retried)) or 'none'}")
        say(f"the total is {OPENING_BALANCE * len(ACCOUNTS):,}, as at the start")
        say(f"each of {len(notes.transfers):,} acknowledged transfers happened once")
        say("the message of each took effect once, and in its pair's order")
        entries = sum(len(it.entries) for it in notes.followers)
        say(f"each of {len(notes.followers)} followers saw every entry of its ledger once: {entries:,} in all")
        say(f"none of {len(notes.reads):,} reads went back in time")

    def close(self) -> None:
        self.stopped.set()
        self.closed.set()


def read_stored(url: str) -> Stored:
    """Waits until every message is delivered."""
    with contextlib.closing(Postgres(url)) as database:
        wait_for("the last messages", lambda: not database.sql("SELECT id FROM messages LIMIT 1"), LOOK_PAUSE)
        accounts = database.sql("SELECT key, state FROM objects WHERE kind = 'account'")
        rows = {key: State(**json.loads(state)) for key, state in accounts}
        ledgers: dict[str, dict[int, Entry]] = {}
        for key, number, value in database.sql("SELECT key, number, value FROM entries WHERE name = 'ledger'"):
            ledgers.setdefault(key, {})[number] = Entry(**json.loads(value))
    return Stored(rows, ledgers)


def next_event(stream: HTTPResponse) -> dict[str, str] | None:
    """The fields of the next server-sent event, unless the stream ends before it is whole."""
    fields: dict[str, str] = {}
    for line in stream:
        if line == b"\n" and "data" in fields:
            return fields
        name, _, value = line.decode().partition(":")
        fields[name] = value.strip()
    return None
