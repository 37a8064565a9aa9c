"""The example `likes` has storage code of its own, which must also survive a commit without an answer."""

import pytest

from system.objects.cluster import SHARDS, Cluster
from testbed.calls import answer, call, send, succeeds
from testbed.paths import example
from testbed.ports import free_address
from testbed.processes import Child
from testbed.waiting import wait_for


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("commit", ["loses its answer", "arrives in an outage", "arrives after a read"])
def test_case_90_likes_shows_what_the_database_has(fresh: Cluster, commit: str) -> None:
    def stored() -> list[str]:
        return [fan for (fan,) in fresh.sql("SELECT DISTINCT fan FROM like_log ORDER BY fan")]

    def shown() -> list[str]:
        return wait_for("a read", lambda: (it := call(address, "GET /likes/post")).status == 200 and it, 0.05).value

    fresh.cluster(SHARDS)
    address = free_address()
    Child(fresh, "likes", [*example(fresh.language, "likes"), fresh.manager_grpc, address, fresh.store])
    wait_for("the service", lambda: succeeds(address, "GET /settled"), 0.05)
    wait_for("the first like", lambda: succeeds(address, "PUT /likes/post/alice"))
    mode = "lose answer" if commit == "loses its answer" else "withhold"
    fault = fresh.relay.plan(mode, "marked", outage=commit == "arrives in an outage")
    pending = send(address, "PUT /likes/post/marked")
    fault.wait()
    if fault.outage:
        assert fresh.relay.deliver(fault) == []
        fresh.relay.away = False
    answer(pending)
    if commit == "arrives after a read":
        assert shown() == stored()
        fresh.relay.deliver(fault)
    else:
        assert stored() == ["alice", "marked"]
    assert shown() == stored()
    wait_for("another like", lambda: succeeds(address, "PUT /likes/post/zoe"))
    assert shown() == stored()
