"""One row of `make demo NAME=up` on its own cluster: the steps and the judgements that rows share."""

import collections
import dataclasses
import itertools
import json
import math
import signal
import time
from collections.abc import Callable
from typing import Any

from chaos.up.callers import FIRST_STOCK, TEA, Call, Callers
from chaos.up.cluster import MACHINES, SHOP, Shop, Site
from testbed.checks import expect
from testbed.clusters.units import Unit
from testbed.rows import Finding, Judge
from testbed.waiting import poll, wait_for

KEYS_PER_UNIT, CUSTOMERS = 3, ("ann", "bob", "cy")
POLL_S, PROGRESS_S = 0.2, 20
# What a platform leaves between SIGTERM and SIGKILL.
KILLED_AFTER_S = 30
# How long a recovery is waited for, so that one that misses its bound is still measured.
RECOVERY_S = 90


class SiteTrial(Judge):
    """What the rows of all services share."""

    def __init__(self, row: str, site: Site, callers: Callers, findings: list[Finding]) -> None:
        super().__init__(row, findings)
        self.site, self.callers, self.began = site, callers, time.monotonic()

    def wait(self, seconds: float, until: Callable[[], object] = lambda: False) -> bool:
        """Waits and shows progress. Returns whether `until` has held."""

        def holds() -> object:
            if time.monotonic() > self.said + PROGRESS_S:
                self.say(f"{sum(it.failed for it in self.callers.calls)} of {len(self.callers.calls)} calls failed")
            return until()

        return bool(poll(holds, POLL_S, seconds))

    def measured(self, what: str, seconds: float) -> None:
        self.note(Finding(what, f"{seconds:.1f} s", "", True))

    def stop(self, *units: Unit) -> None:
        """As a platform does: SIGTERM, and later SIGKILL for all that is left."""
        began, names = time.monotonic(), ", ".join(it.name + " (the leader)" * it.leads() for it in units)
        for unit in units:
            unit.signal(signal.SIGTERM)
        ended = self.wait(KILLED_AFTER_S, lambda: all(it.has_ended() for it in units))
        took = time.monotonic() - began
        for unit in units:
            self.site.kill(unit.name)
        clean = ended and all(it.exit_code() == 0 for it in units)
        self.expect_within(f"exit 0 of {names} after", took if clean else math.inf, KILLED_AFTER_S)

    def expect_no_move(self, before: list[dict[str, Any]]) -> None:
        changed = [new for old, new in zip(before, self.site.assignments(), strict=True) if old != new]
        self.expect_none("shards with another owner or epoch", changed)


class Trial(SiteTrial):
    def __init__(self, row: str, shop: Shop, findings: list[Finding]) -> None:
        super().__init__(row, shop, Callers(shop.front), findings)
        self.shop = shop
        # Set when the shop opens: the unit of each shard, and the items that suppliers add to.
        self.owners: list[str | None] = []
        self.items: list[str] = []
        # Which calls must not fail. A row that allows some failures replaces both.
        self.protected: Callable[[Call], bool] = lambda _: True
        self.failures = "failed calls"

    def start(self, application: tuple[object, ...] = SHOP, *flags: str) -> list[Unit]:
        """Starts three units, and then the callers."""
        began = time.monotonic()
        units = [self.shop.start(machine, application, *flags) for machine in MACHINES[:3]]
        self.shop.await_rotation(*units)
        self.shop.await_balance(len(units))
        self.measured("three units share all shards after", time.monotonic() - began)
        self.owners = self.shop.owners()
        self.items = self.keys("item")
        self.callers.call(TEA, f"POST /stock/{TEA}", {"count": FIRST_STOCK})
        self.callers.repeat(self.callers.supply, self.items)
        self.callers.repeat(self.callers.shop, CUSTOMERS)
        self.await_traffic()
        return units

    def owner(self, key: str) -> str | None:
        """The unit that had it when the shop opened."""
        return self.owners[self.shop.shard_of(key)]

    def keys(self, prefix: str) -> list[str]:
        """A few of each unit."""

        def of(unit: str | None) -> list[str]:
            names = (f"{prefix}-{number}" for number in range(self.shop.shards))
            return list(itertools.islice((it for it in names if self.owner(it) == unit), KEYS_PER_UNIT))

        return [key for unit in set(self.owners) for key in of(unit)]

    def await_traffic(self) -> None:
        """Waits until each item has been supplied again, and another order has been placed."""
        since = time.monotonic()

        def flows() -> bool:
            ordered = any(it.began > since and it.succeeded and "checkout" in it.request for it in self.callers.calls)
            return ordered and self.callers.served_again(self.items, since) < math.inf

        expect(self.wait(RECOVERY_S, flows), f"the shop does not serve; the last call: {self.callers.calls[-1]}")

    def add(self, machine: str) -> Unit:
        began = time.monotonic()
        self.shop.await_rotation(unit := self.shop.start(machine))
        self.measured(f"{machine} is in rotation after", time.monotonic() - began)
        return unit

    def spare_only_others(self, unit: Unit, since: float) -> None:
        """Calls that touch this unit or its keys may fail, unless they had ended before."""
        self.protected = lambda it: it.ended < since or unit.name not in (it.unit, self.owner(it.key))
        self.failures = "failed calls that touch neither it nor its keys"

    def expect_recovery(self, unit: Unit, since: float, bound: float) -> None:
        """Call it when the fault has taken effect. `since` is the time just before."""
        struck, keys = time.monotonic(), [it for it in self.items if self.owner(it) == unit.name]
        self.spare_only_others(unit, since)
        # HAProxy takes turns, so some of these go past the unit.
        for key in keys:
            for _ in range(2):
                self.callers.supply(key)
        self.wait(RECOVERY_S, lambda: self.callers.served_again(keys, struck) < math.inf)
        self.expect_within("its keys are served again after", self.callers.served_again(keys, struck) - since, bound)

    def states(self, kind: str) -> dict[str, Any]:
        query = f"SELECT key, state FROM leasehold_objects.objects WHERE namespace = 'shop' AND kind = '{kind}'"
        return {key: json.loads(state) for key, state in self.shop.database.rows(query)}

    def resolve(self, call: Call) -> Call:
        """Finds out what became of a write that failed, by repeating it under its idempotency key."""
        again = dataclasses.replace(call)

        def is_decided() -> bool:
            return again.attempt(self.shop.front) and (again.succeeded or again.status == 422)

        wait_for(f"an outcome of {call}", is_decided, POLL_S)
        return again

    def expect_exact_books(self) -> None:
        """By SQL: each write has taken effect once, and each acknowledged order is there."""
        writes = [it for it in self.callers.calls if it.request.startswith(("POST /stock", "POST /carts"))]
        done = [it for it in (self.resolve(it) if it.failed else it for it in writes) if it.succeeded]
        waiting = "SELECT count(*) FROM leasehold_objects.messages WHERE namespace = 'shop' AND method <> 'expire'"
        wait_for("the messages to arrive", lambda: self.shop.database.sql(waiting) == "0", POLL_S)

        orders, carts, stock = map(self.states, ("order", "cart", "stock"))
        placed = {json.loads(it.text): it.key for it in done if "checkout" in it.request}
        wrong = placed.items() ^ {key: it["user"] for key, it in orders.items()}.items()
        self.expect_none(f"differences between {len(placed)} acknowledged orders and the rows", sorted(wrong))

        taken = sum(it.request.endswith("/items") for it in done)
        expected = collections.Counter(it.key for it in done if it.key in self.items)
        expected.update({TEA: FIRST_STOCK - taken, "sold": taken})
        stock["sold"] = sum(it[TEA] for it in (*carts.values(), *(order["items"] for order in orders.values())))
        wrong = [f"{key}: {stock.get(key)}, not {count}" for key, count in expected.items() if stock.get(key) != count]
        self.expect_none(f"counts that differ from {len(done)} writes", wrong)

    def finish(self) -> None:
        """The judgements that end every row."""
        self.await_traffic()
        self.callers.stop()
        judged = list(filter(self.protected, self.callers.calls))
        self.expect_none(f"{self.failures}, of {len(judged)}", [it for it in judged if it.failed])
        self.measured("the slowest of those took", max(it.ended - it.began for it in judged))
        self.expect_none("shards without an owner", [it for it in self.shop.assignments() if not it["owner"]])
        self.expect_exact_books()
        expect(not self.shop.missed, " ".join(self.shop.missed))
        self.measured("the row took", time.monotonic() - self.began)
