"""The layout of `make demo NAME=up`: the example `shop` as three units behind HAProxy, on PostgreSQL.

A unit's own process runs the election and, while it leads, the leadership. The `LeaseHolder` runs in the holder, which is
a child of the application. Holders follow a stream, so they have no session. Nothing runs agents.
"""

import re
import signal
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from chaos.supervision.panics import NOT_RESTARTED, RESTARTED, Log, Panics
from chaos.up.callers import Call
from chaos.up.cluster import Shop
from chaos.up.rows import LEASE_S
from chaos.up.trial import RECOVERY_S, Trial
from testbed import calls
from testbed.checks import expect
from testbed.clusters.units import Unit
from testbed.processes import Process, descendants
from testbed.rows import Finding

UNIT_KINDS = ("election", "leader", "persistence")
# The database goes so often, once in each period, and stays away for a part of it.
OUTAGES, PERIOD_S, AWAY_S = 10, 6, 1
# So many failed leaderships within a minute end a process.
MAX_FAILED_LEADERSHIPS = 3


@dataclass
class Disruption:
    """A time in which calls may fail, if they go to one of these units or need one of these shards."""

    began: float
    ended: float
    units: set[str]
    shards: set[int]


class Units(Trial):
    lease_s = LEASE_S

    def __init__(self, row: str, shop: Shop, findings: list[Finding], short: bool) -> None:
        super().__init__(row, shop, findings)
        self.short = short
        self.panics = Panics(self, self, shop.folder, short)
        self.disruptions: list[Disruption] = []
        self.protected = self.must_succeed
        self.failures = "failed calls that needed nothing that was down"

    def assignments(self) -> list[dict[str, Any]]:
        return self.shop.assignments()

    def await_leader(self) -> Unit:
        return self.shop.leader()

    def served_again(self, since: float) -> float:
        return self.callers.served_again(self.items, since)

    def pause(self, seconds: float) -> None:
        self.wait(seconds)

    def must_succeed(self, call: Call) -> bool:
        for it in self.disruptions:
            is_meanwhile = call.began < it.ended and call.ended > it.began
            if is_meanwhile and (call.unit in it.units or self.shop.shard_of(call.key) in it.shards):
                return False
        return True

    def play(self) -> None:
        self.shop.start_database_and_balancer()
        units = self.start()
        for unit in units:
            self.panics.allow_only(UNIT_KINDS, unit)
            self.panics.allow_only(["lease_holder"], self.holder(unit))

        if not self.short:
            self.flap_database(units)

        self.panics.expect_restart("leader", self.await_leader())
        self.panics.expect_restart("persistence", self.await_leader())
        self.end_holder(self.await_leader())
        self.end_leading_unit()

        self.finish()
        self.panics.expect_no_other_actors()

    def holder(self, unit: Unit) -> Process:
        [pid] = [it for it in descendants(unit.pid) if Path(f"/proc/{it}/exe").readlink().name == "shard-executor"]
        return self.shop.adopt(pid)

    def shards_of(self, unit: Unit) -> set[int]:
        """Fails if the callers would not notice their loss."""
        shards = {shard for shard, owner in enumerate(self.shop.owners()) if owner == unit.name}
        expect(any(self.shop.shard_of(it) in shards for it in self.items), f"no caller needs a shard of {unit.name}")
        return shards

    def end_holder(self, unit: Unit) -> None:
        """The application starts another."""
        shards = self.shards_of(unit)
        application = unit.application()
        log = Log(unit)
        began = time.monotonic()

        ended = self.panics.expect_abort("lease_holder", self.holder(unit), unit, "lease_holder")
        self.panics.expect_healing("lease_holder", ended, has_led=False)

        is_aborted = self.wait(RECOVERY_S, lambda: f"the holder ended with {-signal.SIGABRT}" in log.text())
        self.expect("lease_holder: the holder ends by SIGABRT", is_aborted)
        self.shop.await_rotation(unit)
        self.shop.await_balance(len(self.shop.running()))
        self.await_traffic()
        self.disruptions.append(Disruption(began, time.monotonic(), {unit.name}, shards))

        self.panics.outlast_lease()
        self.expect(
            "lease_holder: the unit and its application live", not (unit.has_ended() or application.has_ended())
        )

    def end_leading_unit(self) -> None:
        unit = self.await_leader()
        shards = self.shards_of(unit)
        application = unit.application()
        began = time.monotonic()

        ended = self.panics.expect_abort("election", unit, unit, "election")
        self.panics.expect_healing("election", ended, has_led=True)

        self.expect("election: its application ends too", self.wait(RECOVERY_S, application.has_ended))
        self.shop.await_balance(len(self.shop.running()))
        self.disruptions.append(Disruption(began, time.monotonic(), {unit.name}, shards))

    def flap_database(self, units: list[Unit]) -> None:
        """A leadership that loses its store has not failed, however often that happens."""
        title = f"{OUTAGES} outages of the database"
        processes = [self.shop.adopt(pid) for unit in units for pid in (unit.pid, *descendants(unit.pid))]
        logs = [Log(unit) for unit in units]
        began = time.monotonic()

        for number in range(OUTAGES):
            self.pause(began + number * PERIOD_S - time.monotonic())
            self.say(f"the database goes, {number + 1} of {OUTAGES}")
            self.interrupt_database(crashes=number % 2 == 1)
        self.expect_within(f"{title} took", time.monotonic() - began, OUTAGES * PERIOD_S)

        self.await_leader()
        self.shop.await_rotation(*units)
        self.await_traffic()
        everything = set(range(self.shop.shards))
        self.disruptions.append(Disruption(began, time.monotonic(), set(), everything))

        # With fewer, the outages would end no unit even if each counted as a failure.
        lost = max(map(self.lost_leaderships, units))
        is_enough = lost >= MAX_FAILED_LEADERSHIPS
        self.note(
            Finding(
                f"{title}: most leaderships lost by one unit",
                str(lost),
                f"at least {MAX_FAILED_LEADERSHIPS}",
                is_enough,
            )
        )

        ended = [it.pid for it in processes if it.has_ended()]
        self.expect_none(f"{title}: processes that ended, of {len(processes)}", ended)
        failures = [line for log in logs for words in (RESTARTED, NOT_RESTARTED) for line in log.lines_with(words)]
        self.expect_none(f"{title}: logged failures of actors", failures)
        self.expect_none(f"{title}: counted restarts", [it for unit in units for it in self.counted_restarts(unit)])

    def interrupt_database(self, crashes: bool) -> None:
        database = self.shop.database
        if crashes:
            database.crash()
        else:
            database.process.signal(signal.SIGINT)
            expect(database.process.exit_code() == 0, "the database did not shut down in order")

        self.pause(AWAY_S)
        database.start()

    def lost_leaderships(self, unit: Unit) -> int:
        """A manager that has never led lacks this counter."""
        return self.counter(unit, "leadership_changes").get("lost", 0)

    def counted_restarts(self, unit: Unit) -> list[str]:
        counts = self.counter(unit, "actor_restarts")
        expect(counts, f"{unit.name} has no counter of restarts")
        return [f"{unit.name}: {count} of the {kind}" for kind, count in counts.items() if count > 0]

    def counter(self, unit: Unit, metric: str) -> dict[str, int]:
        """A counter of its manager, by the value of its only label."""
        page = calls.page(unit.address("manager_http"), "/metrics")
        found = re.findall(rf'(?m)^leasehold_{metric}_total{{\w+="(\w+)"}} (\d+)', page)
        return {value: int(count) for value, count in found}
