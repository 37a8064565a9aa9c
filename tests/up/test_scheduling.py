"""Which threads of a unit leave a running application undisturbed when they wake."""

import contextlib
import os
import sys
from pathlib import Path

import pytest
from programs import APP, KEY

from testbed.processes import descendants


def batch_threads(unit):
    names = set()
    for pid in (unit.pid, *descendants(unit.pid)):
        for thread in Path(f"/proc/{pid}/task").glob("*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if os.sched_getscheduler(int(thread.name)) == os.SCHED_BATCH:
                    names.add((thread / "comm").read_text().strip())
    return names


@pytest.mark.short
def test_only_the_threads_that_carry_requests_have_the_batch_policy(units):
    # Most containers have a filter, which the unit inherits.
    is_unfiltered = "\nSeccomp:\t0\n" in Path("/proc/self/status").read_text()
    unit = units.up("a", *KEY, *APP).await_ready()
    assert batch_threads(unit) == ({"leasehold-http", "objects"} if is_unfiltered else set())


@pytest.mark.short
def test_a_unit_becomes_ready_under_a_filter_that_kills_for_a_change_of_policy(units, monkeypatch):
    launcher = [sys.executable, Path(__file__).with_name("forbid_call.py"), "sched_setscheduler"]
    monkeypatch.setattr(units, "launcher", lambda _name: launcher)
    unit = units.up("a", *KEY, *APP).await_ready()
    assert batch_threads(unit) == set()
