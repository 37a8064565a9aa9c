"""Callers that make random changes to a few people. Each repeats a request until it has a verdict."""

import itertools
import json
import random
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Self

from system.objects.cluster import App
from system.objects.tables import begin_edit
from system.objects.tables_judge import Request, Verdict
from testbed.calls import BROKEN, answer
from testbed.waiting import wait_for

CALLERS = 10
# Half of the requests go to the first key, whose methods therefore share commits.
KEYS = [f"person-{number}" for number in range(8)]
EMAILS = [f"{number}@example.org" for number in range(12)]
TAGS = "abcde"
SLOTS = 30
VOUCHERS = 40
TEAMS = ("red", "blue", None)
RETRY_PAUSE_S = 0.02


class Draw:
    """One random request, and the constraints that it may meet."""

    def __init__(self, dice: random.Random, id: str) -> None:
        self.dice = dice
        self.id = id
        self.violates: set[str] = set()
        self.may_violate: set[str] = set()

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def sometimes_bad(self, good: object, bad: object, constraint: str) -> object:
        if not self.chance(0.06):
            return good
        self.violates.add(constraint)
        return bad

    def member(self) -> dict[str, object]:
        if self.chance(0.2):
            return {"email": None}

        self.may_violate.add("one_email")
        return {
            "email": self.dice.choice(EMAILS),
            "team": self.sometimes_bad(self.dice.choice(TEAMS), "none", "known_team"),
            "age": self.sometimes_bad(self.dice.randrange(18, 21), 17, "adult"),
        }

    def tags(self) -> dict[str, int | None]:
        self.may_violate.add("one_slot")
        chosen = self.dice.sample(TAGS, self.dice.randrange(len(TAGS)))
        return {tag: self.dice.randrange(SLOTS) if self.chance(0.5) else None for tag in chosen}

    def payment(self, number: int) -> dict[str, object]:
        row = {
            "receipt": f"receipt-{self.id}-{number}",
            "amount": self.sometimes_bad(1, 0, "not_zero"),
            "team": self.sometimes_bad(self.dice.choice(TEAMS), "none", "paying_team"),
        }
        if self.chance(0.1):
            self.may_violate.add("one_voucher")
            row["voucher"] = str(self.dice.randrange(VOUCHERS))
        return row

    def request(self, ways: tuple[str, ...]) -> Request:
        change: dict[str, Any] = {"set": {}, "delete": self.chance(0.05)}
        if not change["delete"] and self.chance(0.5):
            change["set"] |= self.member()
        if not change["delete"] and self.chance(0.4):
            change["set"]["tags"] = self.tags()
        change["insert"] = [self.payment(number) for number in range(self.dice.randrange(3))]

        key = KEYS[0] if self.chance(0.5) else self.dice.choice(KEYS)
        way = self.dice.choice(ways)
        return Request(self.id, key, way, change, frozenset(self.violates), frozenset(self.may_violate))


class Callers:
    """They call during a `with` block. `apps` gives the processes that run now."""

    def __init__(self, seed: int, apps: Callable[[], list[App]], ways: tuple[str, ...]) -> None:
        self.seed = seed
        self.apps = apps
        self.ways = ways
        self.verdicts: list[Verdict] = []
        self.stopped = threading.Event()
        self.threads = ThreadPoolExecutor(CALLERS)
        self.running: list[Future[None]] = []

    def __enter__(self) -> Self:
        self.running = [self.threads.submit(self.keep_calling, number) for number in range(CALLERS)]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.threads.shutdown()
        self.check()

    def check(self) -> None:
        """Raises what has ended a caller."""
        for caller in self.running:
            if caller.done():
                caller.result()

    def await_verdicts(self, count: int) -> None:
        goal = len(self.verdicts) + count
        wait_for(f"{count} more verdicts", lambda: self.check() or len(self.verdicts) >= goal)

    def keep_calling(self, caller: int) -> None:
        # Retries have dice of their own, so that a seed always gives the same requests.
        dice = random.Random(f"{self.seed} {caller}")
        retry_dice = random.Random(f"{self.seed} {caller} retries")
        for number in itertools.count():
            if self.stopped.is_set():
                return
            request = Draw(dice, f"{caller}-{number}").request(self.ways)
            self.verdicts.append(self.settle(request, retry_dice))

    def settle(self, request: Request, dice: random.Random) -> Verdict:
        return wait_for(f"a verdict on {request}", lambda: self.attempt(request, dice), RETRY_PAUSE_S)

    def attempt(self, request: Request, dice: random.Random) -> Verdict | None:
        try:
            pending = begin_edit(dice.choice(self.apps()), request.key, request.way, request.id, **request.change)
            response = answer(pending)
        except BROKEN:
            return None

        # The answer is lost on its way to the caller. The repeat must not insert again.
        if dice.random() < 0.1:
            return None
        if response.status == 200:
            return Verdict(request, None)
        if response.is_not_mine or response.status in (502, 503, 504):
            return None

        assert response.error == (409, "CONSTRAINT_VIOLATED"), (request, response)
        return Verdict(request, json.loads(response.text)["constraint"])
