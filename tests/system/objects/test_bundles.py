"""Requests for one owner share an HTTP request, and none waits for another (M1, M2)."""

import json
import time

import pytest

from system.objects.cluster import MIB, Cluster
from system.objects.front import Front, proved, signed
from testbed.calls import answer
from testbed.waiting import wait_for

pytestmark = pytest.mark.only("postgres")


def secret_of(cluster: Cluster) -> str:
    cluster.spare.run(cluster.key())
    return cluster.sql("SELECT secret FROM secrets")[0][0]


def result(response):
    return json.loads(response["with"]["Ok"]["outcome"])["result"]


def test_a_slow_large_or_unknown_request_costs_its_bundle_nothing(shared: Cluster) -> None:
    secret, tag = secret_of(shared), shared.key()
    works = (["hold", tag], ["add", 7], ["text", MIB - 100], ["add", 1])
    slow, quick, large, odd = (json.loads(proved(secret, shared.key(), it, method="run_async").body) for it in works)

    def post(content):
        return signed(secret, content).post(shared.owner.address)

    def collected(request, response):
        return post(request | {"wants": {"collect": response["later"]}}).value if "later" in response else response

    with shared.holding(tag):
        responses = post([slow, quick, large, odd | {"wants": "novelty"}]).value
        assert [it["answers"] for it in responses] == [slow["id"], quick["id"], large["id"], None]
        assert result(collected(quick, responses[1])) == [7]
    assert result(collected(slow, responses[0])) == [None]
    assert "later" in responses[2] and result(collected(large, responses[2])) == ["x" * (MIB - 100)]
    assert responses[3]["with"]["Err"]["code"] == "UNKNOWN_METHOD"
    assert collected(slow, responses[0])["with"]["Err"]["code"] == "OUTCOME_UNKNOWN"
    assert [post(it).status for it in ([], [odd] * 65)] == [400, 400]
    assert shared.room(odd["key"]) is None


def call_together(cluster: Cluster) -> None:
    """Quick and slow calls reach the caller's process at one moment. Each must have one effect, and its own result."""
    keys = [cluster.key() for _ in range(8)]
    with cluster.holding(*keys[::2]):
        cluster.spare.freeze()
        calls = [cluster.spare.begin_call(key, "run_async", [["hold", key], ["add", n]]) for n, key in enumerate(keys, 1)]
        cluster.spare.thaw()
        assert [answer(it).value[1] for it in calls[1::2]] == [2, 4, 6, 8]
    assert [answer(it).value[1] for it in calls[::2]] == [1, 3, 5, 7]
    assert [cluster.room(key).n for key in keys] == list(range(1, 9))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["none", "the bundle's answer is lost", "collecting is refused"])
def test_m2_each_call_of_a_bundle_has_one_effect(fresh: Cluster, front: Front, fault: str) -> None:
    def treat(request):
        if fault == "collecting is refused" and b'"collect"' in request.body:
            return 503, "text/plain", ""
        response = front.forward(request)
        return None if "lost" in fault and request.body.startswith(b"[") else response

    front.usual, wanted = treat, b'[{"id"' if "lost" in fault else b'"collect"'
    wait_for("a bundle", lambda: call_together(fresh) or any(wanted in it.body for it in front.seen))


@pytest.mark.slow
@pytest.mark.only("postgres", "python")
def test_m2_after_a_break_in_collecting_the_one_repeat_waits_for_another_owner(fresh: Cluster, front: Front) -> None:
    broke_at, pauses = {}, []

    def treat(request):
        if b'"collect"' in request.body:
            broke_at[json.loads(request.body)["id"]] = time.monotonic()
            return None
        pauses.extend(time.monotonic() - at for call, at in broke_at.copy().items() if call.encode() in request.body)
        return front.forward(request)

    front.usual = treat
    wait_for("a repeat", lambda: call_together(fresh) or pauses)
    assert min(pauses) >= 1


def test_m2_a_call_stores_one_row_beside_its_object(shared: Cluster) -> None:
    for app in (shared.owner, shared.spare):
        app.run(key := shared.key(), ["add", 1])
        assert shared.sql("SELECT count(*) FROM outcomes WHERE key = $1", key) == [(1,)]


@pytest.mark.slow
def test_k5_the_outcome_of_a_repeat_is_not_taken_for_the_receipt_of_its_late_first_attempt(fresh: Cluster, front: Front) -> None:
    front.planned.append(front.withhold)
    assert fresh.spare.run("a", ["add", 1]) == [1]
    [late] = [it for it in front.seen if b'"is_repeat":false' in it.body]
    fault = fresh.relay.plan("lose answer", '{"n":2}')
    assert "Err" in late.post(fresh.owner.address).value["with"]
    fault.wait()
    assert (fresh.owner.ask("a", "cached").value["n"], fresh.room("a").n) == (1, 1)
