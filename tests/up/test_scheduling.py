"""Which threads of a unit leave a running application undisturbed when they wake."""

import contextlib
import os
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
def test_only_the_threads_that_carry_requests_have_the_batch_policy(units, monkeypatch):
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    unit = units.up("a", *KEY, *APP).await_ready()
    assert batch_threads(unit) == {"leasehold-http", "objects"}
