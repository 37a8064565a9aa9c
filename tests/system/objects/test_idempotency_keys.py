"""An idempotency key belongs to one request, and a gateway's repeat changes no object twice (A3)."""

from system.objects.cluster import App, Cluster
from testbed.calls import Answer, call

REFUSED, UNKNOWN = (400, "INVALID_ARGUMENT"), (504, "OUTCOME_UNKNOWN")
KEYED = {"Idempotency-Key": "order-17"}
REPEATED = KEYED | {"Leasehold-Repeat": "1"}


def post(app: App, route: str, headers: dict[str, str], key: str, **fields: object) -> Answer:
    return call(app.address, f"POST /{route}", {"key": key, **fields}, **headers)


def test_a3_the_key_of_a_call_is_refused_for_other_arguments(shared: Cluster) -> None:
    key = shared.key()
    assert [shared.spare.call(key, "add", 5, once="k").value for _ in range(2)] == [5, 5]
    assert shared.spare.call(key, "add", 500, once="k").error == REFUSED
    assert shared.room(key).n == 5


def test_a3_the_key_of_a_block_is_refused_for_another_path_also_after_a_move(shared: Cluster) -> None:
    for steps in ({"add": 30}, {}, {"delete": True}):
        key = shared.key()
        shared.owner.change(key, add=1)
        first = post(shared.owner, "turn", KEYED, key, once="order-17", **steps).value
        row = shared.row(key)
        assert post(shared.owner, "same_turn", KEYED, key, once="order-17", add=-10).error == REFUSED
        assert post(shared.owner, "turn", KEYED, key, once="order-17", **steps).value == first
        assert shared.row(key) == row

    refused = post(shared.move(), "same_turn", KEYED, key, once="order-17", add=-10)
    assert refused.error == REFUSED
    assert "idempotency_key: it was used for another HTTP method or path" in refused.text


def test_a3_a_result_that_was_stored_without_a_path_matches_any(shared: Cluster) -> None:
    key = shared.key()
    assert shared.owner.change(key, add=30, once="order-17") == 30
    assert post(shared.owner, "same_turn", KEYED, key, once="order-17", add=30).value["n"] == 30


def test_a3_a_key_that_is_not_the_requests_own_matches_any_path(shared: Cluster) -> None:
    key = shared.key()
    answers = [post(shared.owner, route, KEYED, key, once="own", add=30) for route in ("turn", "same_turn")]
    assert [it.value["n"] for it in answers] == [30, 30]


def test_a3_a_gateways_repeat_runs_blocks_and_calls_only_under_its_key(shared: Cluster) -> None:
    app = shared.owner
    for route, fields, row in (("turn", {"add": 1}, shared.row), ("call", {"method": "add", "args": [1]}, shared.room)):
        key = shared.key()
        assert post(app, route, KEYED, key, **fields).status == 200
        assert post(app, route, REPEATED, key, **fields).error == UNKNOWN
        assert post(app, route, REPEATED, key, once="generated", **fields).error == UNKNOWN
        assert row(key).n == 1

        assert [post(app, route, REPEATED, key, once="order-17", **fields).status for _ in range(2)] == [200, 200]
        assert row(key).n == 2
