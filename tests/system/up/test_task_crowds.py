"""A task that succeeds alone also succeeds in a crowd, through stops and through outages. crowd.py describes the tasks."""

import itertools
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.up.conftest import on_new_database
from system.up.programs import CROWD, key_of
from testbed.calls import call
from testbed.marks import slow
from testbed.stores.postgres import postgres_server
from testbed.waiting import wait_for

SEEDS = [int(it) for it in os.environ.get("CROWD_SEEDS", "0").split()]
SLOTS = 2
QUOTAS = (
    f"slots.concurrency={SLOTS}",
    "rate.rate=5/s",
    "single.concurrency=1",
    "closed.concurrency=0",
    "rejecting.concurrency=0",
    "rejecting.when_exhausted=reject",
    "budget.capacity=1",
)
# A lease outlasts the first, and not the second.
OUTAGES_S = {"short outage": 4, "long outage": 20}
# The longest of each step. Five of them take a fifth of the timeout.
STEP_MS = {"sleep": 120, "compute": 120, "call": 120, "call other": 60, "slot": 120, "rate": 0}
ALL_END_WITHIN_S = 300


class Crowd:
    def __init__(self, units, language, count, *flags):
        self.units, self.keys, self.slots = units, [], units.folder / "slots"
        self._command = (*(f"--set=quota.{it}" for it in QUOTAS), *flags, *CROWD[language])
        self.slots.touch()
        units.await_start(*(self.add_unit() for _ in range(count)))

    def add_unit(self):
        return self.units.up(f"u{len(self.units.units)}", *self._command, CROWD_SLOTS=self.slots)

    def order(self, tasks):
        """Takes the task and the steps of each key."""
        address = self.units.running()[0].public
        with ThreadPoolExecutor(32) as pool:
            answers = list(pool.map(lambda key: call(address, "POST /order", [key, *tasks[key]]), tasks))
        assert [it for it in answers if it.status != 200] == []
        self.keys += tasks

    def ends(self):
        """How each task has ended, by the database."""

        def read():
            rows = self.units.sql("SELECT key, state #>> '{}' FROM leasehold_objects.objects").splitlines()
            ends = {key: end for key, end in (it.split("|", 1) for it in rows) if end}
            return len(ends) == len(self.keys) and ends

        return wait_for("all tasks to end", read, 0.5, ALL_END_WITHIN_S)

    def slots_in_use(self):
        """Each time at which their number has changed, with that number."""
        changes = sorted(tuple(map(int, it.split())) for it in self.slots.read_text().splitlines())
        return list(zip((at / 1000 for at, _ in changes), itertools.accumulate(it for _, it in changes), strict=True))


def draw_crowd(draw, name):
    """Most of its steps are of one sort, so that its tasks compete."""
    sorts = [draw.choice(["compute", "slot", "call other"])] * len(STEP_MS) + list(STEP_MS)

    def steps():
        return [(it, draw.randint(STEP_MS[it] // 2, STEP_MS[it])) for it in draw.choices(sorts, k=draw.randint(1, 5))]

    return {f"{name} {n}": (draw.choice(["wide"] * 4 + ["narrow"]), steps()) for n in range(draw.randint(60, 120))}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("language", CROWD)
def test_j12_no_task_fails_and_no_quota_is_exceeded_through_crowds_stops_moves_and_outages(folder, language, seed):
    draw, without_leases = random.Random(f"{language} {seed}"), []
    with postgres_server("fsync=off") as server, on_new_database(server, folder) as units:
        crowd = Crowd(units, language, 3)
        for fault in draw.sample(["stop", "move", *OUTAGES_S], 4):
            crowd.order(draw_crowd(draw, fault))
            time.sleep(draw.uniform(0, 2))
            if fault == "stop":
                units.stop(draw.choice(units.running()).name)
            elif fault == "move":
                crowd.add_unit()
            else:
                began = time.time()
                server.crash()
                time.sleep(OUTAGES_S[fault])
                server.start()
                without_leases += [(began, time.time())] if fault == "long outage" else []
            units.await_start(*units.running())
        assert {key: end for key, end in crowd.ends().items() if end != "done"} == {}
        [(began, ended)] = without_leases
        assert max(used for at, used in crowd.slots_in_use() if not began < at < ended) == SLOTS


@pytest.mark.slow
@pytest.mark.parametrize("language", CROWD)
def test_j12_tasks_that_compute_between_their_waits_do_not_use_up_each_others_timeouts(units, language):
    crowd = Crowd(units, language, 1)
    crowd.order({str(n): ("wide", [("sleep", 500), *[("compute", 40), ("sleep", 1)] * 4]) for n in range(100)})
    assert set(crowd.ends().values()) == {"done"}


@pytest.mark.slow
@pytest.mark.parametrize("language", CROWD)
def test_m15_long_tasks_that_compute_a_little_do_not_wait_for_each_other_to_end(units, language):
    """Each task notes its start by taking a slot, and then ticks for longer than the test waits."""
    crowd = Crowd(units, language, 1)
    steps = [("slot", 0), *[("compute", 20), ("sleep", 180)] * 1400]
    crowd.order({str(n): ("long", steps) for n in range(8)})
    wait_for("all tasks to begin", lambda: len(crowd.slots_in_use()) == 2 * 8)


@pytest.mark.slow
@pytest.mark.parametrize("language", CROWD)
def test_j12_a_stopping_unit_hands_its_shards_over_and_keeps_its_slots_until_its_attempts_end(units, language):
    crowd = Crowd(units, language, 2)
    staying, stopping = units.running()
    crowd.order({key_of(units, stopping): ("long", [("keep slots", 0), ("slot", 8000), ("slot", 100)])})
    wait_for("both slots to be taken", crowd.slots_in_use)
    crowd.order({key_of(units, staying): ("wide", [("slot", 100)])})
    stopping.signal(signal.SIGTERM)
    assert (set(crowd.ends().values()), stopping.exit_code()) == ({"done"}, 0)
    assert [used for _, used in crowd.slots_in_use()] == [1, 0] * 3


@pytest.mark.slow
@pytest.mark.parametrize("language", CROWD)
def test_j12_a_call_or_read_that_finds_the_database_unavailable_uses_no_try(units, language):
    """The tasks' own rows stay readable. So it is for a task that fails just as the database comes back."""
    crowd, steps = Crowd(units, language, 1), ("call other", "read other")
    crowd.order({step: ("long", [("slot", 0), ("keep closed", 0), (step, 0)]) for step in steps})
    wait_for("both tasks to begin", lambda: len(crowd.slots_in_use()) == 2 * len(steps))
    units.sql("ALTER TABLE leasehold_objects.objects RENAME state TO away")
    units.admin("quota", "set", "closed", "--concurrency", len(steps))
    excused = "SELECT count(*) FROM leasehold_objects.messages WHERE error LIKE '%in an outage%'"
    wait_for("both tasks to fail without using a try", lambda: int(units.sql(excused)) == len(steps))
    units.sql("ALTER TABLE leasehold_objects.objects RENAME away TO state")
    assert crowd.ends() == dict.fromkeys(steps, "done")


@pytest.mark.parametrize("language", ["python", "node", slow("rust")])
def test_j12_a_tasks_own_time_a_rejection_a_spent_budget_and_its_own_deadline_each_use_a_try(units, language):
    crowd = Crowd(units, language, 1)
    crowd.order({"spends": ("long", [("keep budget", 0)])})
    assert crowd.ends() == {"spends": "done"}
    timeouts = {
        "hangs": [("sleep", 3_600_000)],
        "computes": [("compute", 20), ("sleep", 20)] * 1000,
        "calls slowly": [("call", 5000)],
        "calls often": [("call", 300)] * 1000,
        "calls another object": [("call other", 10_000)],
        "waits for its own slot": [("keep single", 0)] * 2,
    }
    refusals = {"rejected": [("keep rejecting", 0)], "spent": [("keep budget", 0)], "late": [("keep closed", 500)]}
    crowd.order({key: ("wide", steps) for key, steps in (timeouts | refusals).items()})
    ends = crowd.ends()
    assert all(ends[key].startswith("Timeout") for key in timeouts), ends
    assert all("is exhausted" in ends[key] for key in refusals), ends


@pytest.mark.slow
def test_j12_status_names_a_task_that_is_held_back_for_five_minutes(units):
    crowd, began = Crowd(units, "python", 1), time.monotonic()
    crowd.order({"ann": ("wide", [("keep closed", 0)]), "busy": ("long", [("sleep", 280_000)])})
    wait_for("status to name it", lambda: "task waiting" in units.run("status").stdout, 5, 400)
    assert time.monotonic() - began > 300 and "ann" in units.run("status").stdout
    units.admin("quota", "set", "closed", "--concurrency", 1)
    assert set(crowd.ends().values()) == {"done"}
    wait_for("a healthy status", lambda: units.run("status").returncode == 0, 1)
