"""What is stored (K1, K10), and what bad input does."""

import json

import pytest

from system.objects.cluster import HOUR_MS, MIB, SHARDS, Cluster, Row, now_ms
from testbed.calls import answer

AWKWARD = "'\"\\ \n\t\u2028é😀%_$1{,}"
YEAR_10000_MS = 253_402_300_800_000


def test_k1_an_object_is_one_row_that_sql_can_read(shared: Cluster) -> None:
    key, alarm = shared.key(3), now_ms() + HOUR_MS
    shared.owner.change(key, add=1, alarm=alarm)
    assert shared.sql("SELECT shard FROM objects WHERE key = $1", key) == [(3,)]
    shared.owner.change(key, text="tea")
    columns = "namespace, kind, shard, state->>'text', bytes"
    assert shared.sql(f"SELECT {columns} FROM objects WHERE key = $1", key) == [
        ("leasehold", "counter", 3, "tea", None)
    ]
    assert shared.row(key) == Row(1, 2, alarm)
    shared.owner.change(key, delete=True)
    assert shared.row(key) is None
    assert shared.owner.turn(key, add=5).value == {"n": 5, "alarm": None, "padding": ""}


@pytest.mark.slow
def test_k1_the_namespace_is_the_clusters_name_unless_it_is_set(fresh: Cluster) -> None:
    first, second = fresh.boot(), fresh.boot(namespace="other")
    assert [first.change("a", add=1, once="r"), second.change("a", add=5, once="r")] == [1, 5]
    assert first.change("a", add=1) == 2
    assert fresh.sql("SELECT namespace, version FROM objects ORDER BY 1") == [("leasehold", 2), ("other", 1)]


@pytest.mark.slow
def test_k1_data_of_another_shard_count_is_refused_by_name(fresh: Cluster) -> None:
    fresh.boot(namespace="shop").change("a", add=1)
    fresh.cluster(37)
    refused = fresh.app(namespace="shop")
    assert refused.exit_code() == 1
    assert any(all(it in line for it in ("shop", f" {SHARDS}", " 37")) for line in refused.log.read_text().split("\n"))
    assert fresh.sql("SELECT namespace, shard_count FROM namespaces") == [("shop", SHARDS)]
    assert fresh.owner.change("a", add=1) == 2


@pytest.mark.slow
def test_k1_another_language_takes_over_states_alarms_and_results(fresh: Cluster) -> None:
    alarm = now_ms() + HOUR_MS
    first = fresh.boot().turn("a", add=1, text=AWKWARD, alarm=alarm, once="r").value
    fresh.add_spare({"python": "node", "node": "rust", "rust": "python"}[fresh.language])
    app = fresh.move()
    assert app.read("a").value == {"n": 1, "text": AWKWARD}
    assert app.turn("a", add=1, once="r").value == app.turn("a").value == first
    assert fresh.row("a") == Row(1, 1, alarm)


def test_k10_a_codec_stores_bytes_and_kinds_are_separate(shared: Cluster) -> None:
    key, every_byte = shared.key(), list(range(256))
    shared.owner.change(key, add=1)
    assert answer(shared.owner.send("blob", key, bytes=every_byte)).value == every_byte
    stored = shared.sql("SELECT state, bytes FROM objects WHERE kind = 'blob' AND key = $1", key)
    assert stored == [(None, bytes(every_byte))]
    assert answer(shared.move().send("blob", key, bytes=[7])).value == [*every_byte, 7]
    assert shared.owner.n(key) == 1


def test_k10_a_row_that_cannot_be_decoded_fails_its_own_key_and_stays(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    shared.insert(key, '{"n":"many","text":""}')
    for response in (app.read(key), app.turn(key, add=1), app.turn(key, delete=True)):
        assert response.error == (500, "INVALID_STATE")
    assert shared.row(key) == Row("many", 1)
    assert app.change(shared.key(), add=1) == 1


def test_k10_a_repaired_row_is_served(shared: Cluster) -> None:
    key = shared.key()
    shared.insert(key, '{"n":"many","text":""}')
    assert shared.owner.read(key).error == (500, "INVALID_STATE")
    shared.sql("UPDATE objects SET state = $1, version = 2 WHERE key = $2", '{"n":7,"text":""}', key)
    assert shared.owner.change(key, add=1) == 8


@pytest.mark.slow
def test_k10_a_state_may_have_exactly_4_mib(shared: Cluster) -> None:
    key, room = shared.key(), 4 * MIB - len('{"n":1,"text":""}')
    shared.owner.change(key, add=1, text="x", repeat=room)
    assert shared.owner.turn(key, add=1, text="x", repeat=room + 1).error == (500, "INVALID_STATE")
    assert shared.owner.turn(key, add=1, text="é", repeat=2 * MIB).error == (500, "INVALID_STATE")
    state = shared.move().read(key).value
    assert (state["n"], len(state["text"])) == (1, room)


@pytest.mark.slow
def test_a_state_result_or_alarm_beyond_its_limit_fails_and_loses_nothing(shared: Cluster) -> None:
    app, key, held = shared.owner, shared.key(), shared.owner.held()
    app.change(key, add=1)
    for field, steps in {
        "state": {"text": "x", "repeat": 33 * MIB},  # more than a line to the holder may have
        "result": {"padding": MIB},
        "alarm": {"alarm": -1 if shared.language == "python" else YEAR_10000_MS},  # Python has no year 10000.
    }.items():
        response = app.turn(key, add=1, once="r", **steps)
        assert response.error == (500, "INVALID_STATE")
        assert field in response.text
        assert (app.n(key), shared.row(key)) == (1, Row(1, 1))
    assert app.change(key, add=5, once="r", alarm=YEAR_10000_MS - 1) == 6
    assert (shared.row(key), app.held()) == (Row(6, 2, YEAR_10000_MS - 1), held)


def test_a_bad_key_or_idempotency_key_is_refused_before_the_block(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    # A Rust string cannot hold a lone surrogate.
    unstorable = ["", "a\0b"] + ([] if shared.language == "rust" else ["\ud800"])
    for bad in (*unstorable, "k" * 1025, "é" * 513):
        for response in (app.read(bad), app.turn(bad, add=1, tag=key)):
            assert response.error == (400, "INVALID_FIELD"), repr(bad)
            assert "key" in response.text
    for bad in (*unstorable, "k" * 257, "é" * 129):
        response = app.turn(key, add=1, once=bad, tag=key)
        assert response.error == (400, "INVALID_FIELD"), repr(bad)
        assert "idempotency" in response.text.lower()
    assert key not in app.events("begun")


def test_awkward_keys_and_texts_survive_a_move(shared: Cluster) -> None:
    keys = (AWKWARD, "NULL", "007", "7", "é" * 512)
    text = AWKWARD + ("\0" if shared.language == "rust" else "\0\ud800")
    for key in keys:
        assert shared.owner.change(key, add=1, text=text, once=key[:128]) == 1
    app = shared.move()
    for key in keys:
        assert app.change(key, add=1, once=key[:128]) == 1
        assert app.change(key, add=1) == 2
        [(state,)] = shared.sql("SELECT state FROM objects WHERE key = $1", key)
        assert json.loads(state) == {"n": 2, "text": text}


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_a_bad_option_ends_the_start_and_is_named(fresh: Cluster) -> None:
    fresh.cluster(SHARDS)
    for name, value in {"store": "mysql://me:hunter2@127.0.0.1/db", "namespace": "a b", "store_timeout": 0.01}.items():
        app = fresh.app(**{name: value})
        assert app.exit_code() == 1
        said = app.log.read_text().replace("_", "").lower()
        assert name.replace("_", "") in said
        assert "hunter2" not in said
