"""An application whose requests all hang, while its loop still answers probes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from system.up.programs import APP, KEY, key_in
from testbed.calls import call
from testbed.waiting import wait_for

pytestmark = pytest.mark.slow

# Each check follows a round of calls, which takes as long as their deadline. So probes pass in between.
CHECKS = 5


def test_case_122_status_names_an_executor_whose_requests_hang_while_its_probes_pass(units):
    trigger = units.folder / "stuck"
    words = (*KEY, "--set=route.call_deadline=3s", *APP)
    healthy = units.up("a", *words)
    stuck = units.up("b", *words, APP_STUCK_IF=trigger)
    units.await_start(healthy, stuck)
    before = units.assignments()
    names = {it["address"]: it["name"] for it in units.report("status")["executors"]}
    keys = [key_in({shard}, units.shards) for shard in range(units.shards)]

    def failed_calls():
        with ThreadPoolExecutor(len(keys)) as callers:
            return sum(it.status != 200 for it in callers.map(lambda key: call(healthy.public, f"GET /visits/{key}"), keys))

    def named_after_calls():
        """The units whose executors `status` fails for."""
        failed_calls()
        status = units.run("status")
        problems = "".join(it for it in status.stdout.splitlines() if it.startswith("!")) if status.returncode else ""
        return [it for it in (healthy, stuck) if names[it.address("application")] in problems]

    assert failed_calls() == 0
    trigger.touch()
    assert failed_calls() >= units.shards // 2
    wait_for("`status` to name it", lambda: named_after_calls() == [stuck])
    for _ in range(CHECKS):
        assert named_after_calls() == [stuck]
    assert stuck.is_ready()

    trigger.unlink()
    wait_for("`status` to pass again", lambda: failed_calls() == 0 and units.run("status").returncode == 0, 0.5)
    assert units.assignments() == before
