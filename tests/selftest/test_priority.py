"""A test with time limits runs ahead of other programs, or warns that it cannot."""

import os
import warnings
from concurrent.futures import ProcessPoolExecutor

from testbed.priority import HIGH, NOT_PERMITTED, high_priority, session_nice
from testbed.processes import Child, Group
from testbed.waiting import PATIENCE


def nice_values(pid):
    return {os.getpriority(os.PRIO_PROCESS, pid), session_nice(pid)} - {None}


def start_children(folder):
    before = nice_values(os.getpid())
    with Group(folder) as group, warnings.catch_warnings(record=True, action="always") as caught:
        with high_priority():
            child = Child(group, "during", ["sleep", "600"])
            refused = NOT_PERMITTED in [str(it.message) for it in caught]
            assert nice_values(os.getpid()) == nice_values(child.pid) == (before if refused else {HIGH})
        child = Child(group, "after", ["sleep", "600"])
        assert nice_values(os.getpid()) == nice_values(child.pid) == before


def test_high_priority_reaches_children_and_ends_with_its_block(tmp_path):
    # In a session of its own, it does not change the priority of other tests.
    with ProcessPoolExecutor(1, initializer=os.setsid) as pool:
        pool.submit(start_children, tmp_path).result(PATIENCE)
