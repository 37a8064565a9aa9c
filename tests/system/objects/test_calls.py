"""A method is called from anywhere (M1), and takes effect once (M2)."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.objects.cluster import HOUR_MS, MIB, SHARDS, Cluster, Row, note, now_ms, tell
from system.objects.front import CONTENT_TYPE, Front, Request, proved
from testbed.calls import answer
from testbed.clusters.local import T
from testbed.paths import LANGUAGES
from testbed.stores.postgres_relay import Mode
from testbed.waiting import wait_for

UNKNOWN, FAILED = (504, "OUTCOME_UNKNOWN"), (500, "METHOD_ERROR")


def test_m1_a_method_is_one_turn_for_the_owner_another_executor_and_a_thread(shared: Cluster) -> None:
    key, value = shared.key(), {"text": 'é\u2028"\\\0😀', "numbers": [-(2**53) + 1, 0.1, None, True]}
    callers = [(app, blocking) for app in (shared.owner, shared.spare) for blocking in (False, True)]
    assert [app.call(key, "add", 2, blocking=blocking).value for app, blocking in callers] == [2, 4, 6, 8]
    assert shared.room(key) == Row(8, 4)
    for number, (app, blocking) in enumerate(callers, 1):
        assert app.run(key, note(value), ["get", "log", "log", number], blocking=blocking) == [number, value]


@pytest.mark.slow
@pytest.mark.parametrize("caller", LANGUAGES)
def test_m1_a_worker_of_any_language_calls_reads_and_follows_and_does_not_join(shared: Cluster, caller: str) -> None:
    key = shared.key()
    with shared.worker(caller) as worker:
        assert worker.call(key, "add", 3).value == 3
        assert worker.run(key, note("a"), blocking=True) == [1]
        assert worker.ask(key).value == {"n": 3}
        assert worker.follow(key, log="log").take(1) == [(1, "a")]
        assert worker.call(key, "run", [["reject", "NO"]]).error == (422, "REJECTED")
        assert len(shared.report("status")["executors"]) == 2
        shared.move()
        assert worker.call(key, "add", 1).value == 4


def test_m1_bad_input_is_refused_by_name_and_stores_nothing(shared: Cluster) -> None:
    key, long = shared.key(), "x" * MIB
    for app in (shared.owner, shared.spare):
        for call, options, error, named in (
            ((key, "missing"), {}, (501, "UNKNOWN_METHOD"), "missing"),
            ((key, "add", "1"), {}, (400, "INVALID_ARGUMENT"), "add"),
            ((key, "add", 1.5), {}, (400, "INVALID_ARGUMENT"), "add"),
            ((key, "add", None), {}, (400, "INVALID_ARGUMENT"), "add"),
            ((key, "add"), {}, (400, "INVALID_ARGUMENT"), "add"),
            ((key, "add", 1, 2), {}, (400, "INVALID_ARGUMENT"), "add"),
            ((key, "run", [note(long)]), {}, (400, "INVALID_ARGUMENT"), f"{MIB}|1 MiB"),
            ((key, "run", [["add", 1], ["text", MIB]]), {}, (500, "INVALID_STATE"), "result"),
            ((key, "no spaces"), {}, (400, "INVALID_FIELD"), "method"),
            (("", "add", 1), {}, (400, "INVALID_FIELD"), "key"),
            (("a\0b", "add", 1), {}, (400, "INVALID_FIELD"), "key"),
            (("k" * 1025, "add", 1), {}, (400, "INVALID_FIELD"), "key"),
            ((key, "add", 1), {"once": "k" * 257}, (400, "INVALID_FIELD"), "idempotency"),
        ):
            assert app.call(*call, **options).error == error, str(call)[:100]
            assert re.search(named, app.last_error()), app.last_error()
    assert shared.room(key) is None


@pytest.mark.slow
def test_m1_the_largest_key_arguments_and_result_cross_the_network(shared: Cluster) -> None:
    # Each of these characters is escaped again on its way.
    key, value = shared.key().ljust(1024, '"'), "\\" * (MIB // 2 - 50)
    assert shared.spare.run(key, note(value), ["text", MIB - 50], once='"' * 256) == [1, "x" * (MIB - 50)]
    assert shared.spare.run(key, ["get", "log", "log", 1]) == shared.notes(key) == [value]


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_m1_only_an_answer_that_names_the_call_counts(fresh: Cluster, front: Front) -> None:
    app, key = fresh.spare, fresh.key()
    earlier = []
    front.planned.append(lambda request: earlier.append(front.forward(request)) or earlier[0])
    assert app.call(key, "add", 1).value == 1
    for catch_all, error in (
        (lambda _: (200, "text/html", "<h1>Welcome</h1>"), (501, "UNKNOWN_METHOD")),
        (lambda _: (200, "application/json", '{"result":7}'), (501, "UNKNOWN_METHOD")),
        (lambda request: (200, CONTENT_TYPE, request.body.decode()), (501, "UNKNOWN_METHOD")),
        (lambda _: (401, "text/plain", "log in"), (501, "UNKNOWN_METHOD")),
        (lambda _: (404, "text/plain", ""), (501, "UNKNOWN_METHOD")),
        (lambda _: (502, "text/plain", ""), UNKNOWN),
        (lambda _: earlier[0], UNKNOWN),
    ):
        front.usual = catch_all
        assert app.call(key, "add", 1).error == error
    assert fresh.room(key) == Row(1, 1)


def test_m2_case_92_a_method_that_raises_has_run_once_and_its_caller_gets_that_error(shared: Cluster) -> None:
    key, other = shared.key(), shared.key()
    shared.owner.run(key, note("kept"))
    changes = [["say", key], ["add", 1], note("lost"), tell(other, ["add", 1])]
    with shared.files(f"fail-{key}"):
        for app, method in ((shared.owner, "run"), (shared.spare, "run"), (shared.spare, "run_async")):
            failure = app.call(key, method, [*changes, ["fail", key]])
            assert (failure.error, "planned failure" in failure.text) == (FAILED, False)
            assert "planned failure" in app.last_error()
            refusal = app.call(key, method, [*changes, ["reject", "SOLD_OUT"]])
            assert refusal.error == (422, "REJECTED")
            assert {"code": "SOLD_OUT", "detail": "no"}.items() <= json.loads(refusal.text).items()
    assert shared.owner.events("ran").count(key) == 6
    assert (shared.room(key), shared.waiting(key), shared.room(other)) == (Row(0, 1), 0, None)
    assert shared.spare.run(key, ["add", 0], note("next")) == [0, 2]


def test_m2_an_idempotency_key_belongs_to_one_method_keeps_any_outcome_and_lasts_a_day(shared: Cluster) -> None:
    key, other, failing = shared.key(), shared.key(), [["add", 1], ["fail", "once"]]
    assert shared.spare.call(key, "add", 1, once="a").value == 1
    assert shared.spare.call(other, "add", 5, once="a").value == 5
    assert shared.spare.run(key, ["add", 10], once="a") == [11]
    assert shared.spare.call(key, "run", [["reject", "NO"]], once="rejected").status == 422
    with shared.files("fail-once"):
        assert shared.spare.call(key, "run", failing, once="failed").error == FAILED
    shared.owner.run(key, ["delete"])
    shared.move()
    for app in (shared.owner, shared.spare):
        assert app.call(key, "add", 1, once="a").value == 1
        assert app.call(key, "run", [["reject", "NO"]], once="rejected").status == 422
        assert app.call(key, "run", failing, once="failed").error == FAILED
    assert shared.room(key) is None
    expiries = shared.sql(f"SELECT {shared.database.as_ms('expires_at')} FROM outcomes WHERE key = $1", other)
    assert 23 * HOUR_MS < max(expiries)[0] - now_ms() < 25 * HOUR_MS


@pytest.mark.slow
def test_m2_a_call_that_waits_until_its_deadline_never_runs_and_one_that_has_begun_is_unknown(shared: Cluster) -> None:
    key = shared.key()
    with shared.holding(key):
        begun = shared.spare.begin_call(key, "run_async", [["add", 1], ["hold", key]], timeout=3)
        shared.owner.logs("begun", key)
        waiting = [app.begin_call(key, "add", 10, timeout=3) for app in (shared.owner, shared.spare)]
        errors = [answer(it).error for it in waiting]
        assert answer(begun).error == UNKNOWN
    assert errors == [(503, "UNREACHABLE")] * 2
    assert shared.spare.call(key, "add", 0).value == 1


@pytest.mark.slow
def test_m2_a_call_whose_answer_is_lost_is_repeated_and_has_one_effect(fresh: Cluster, front: Front) -> None:
    app, key = fresh.spare, fresh.key()
    for number, steps in enumerate(([["add", 1]], [note("a")], [["delete"], ["text", 1]]), 1):
        front.planned.append(front.lose_answer)
        assert app.run(key, ["say", "lost"], *steps)[-1] in (1, "x")
        assert (len(front.seen), len(fresh.owner.events("ran"))) == (2 * number, number)


@pytest.mark.slow
def test_m2_case_93_the_repeat_of_a_slow_call_waits_for_it_and_gets_the_first_result(
    fresh: Cluster, front: Front
) -> None:
    def cut_while_it_runs(request: Request) -> None:
        connection = request.send(front.target)
        fresh.owner.logs("begun", "slow")
        connection.close()

    front.planned.append(cut_while_it_runs)
    with fresh.holding("slow"):
        pending = fresh.spare.begin_call("a", "run_async", [["add", 1], ["hold", "slow"]])
        wait_for("the repeat", lambda: len(front.seen) == 2)
    assert answer(pending).value == [1, None]
    assert (fresh.room("a"), fresh.owner.events("begun")) == (Row(1, 1), ["slow"])


@pytest.mark.slow
def test_m2_after_an_error_no_late_attempt_commits_and_a_refused_repeat_is_unknown(
    fresh: Cluster, front: Front
) -> None:
    app, key = fresh.spare, fresh.key()
    front.planned.append(front.withhold)
    with fresh.files("fail-a"):
        assert app.call(key, "run", [["add", 1], ["fail", "a"]]).error == FAILED
    front.forward(front.seen[0])
    assert fresh.room(key) is None
    fresh.move()
    fresh.move()
    front.forward(front.seen[0])
    assert fresh.room(key) is None

    front.planned += [front.lose_answer, lambda _: (404, "text/plain", "")]
    assert app.call(key, "add", 1).error == UNKNOWN
    assert fresh.room(key).n == 1


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold", "delay"])
def test_m2_a_call_whose_commit_has_no_answer_has_one_effect(shared: Cluster, mode: Mode) -> None:
    key = shared.key()
    shared.spare.run(key, note("first"))
    fault = shared.relay.plan(mode, "marked")
    assert shared.spare.run(key, ["add", 1], note("marked"), timeout=55) == [1, 2]
    fault.resume.set()
    assert shared.relay.deliver(fault) == []
    assert (shared.room(key), shared.notes(key)) == (Row(1, 2), ["first", "marked"])


@pytest.mark.slow
def test_m2_a_call_cannot_commit_once_its_id_has_expired(shared: Cluster) -> None:
    key = shared.key()
    shared.spare.call(key, "add", 1)
    [(secret,)] = shared.sql("SELECT secret FROM secrets")
    request = proved(secret, key, ["add", 1], ["hold", key], method="run_async", valid_ms=3000)
    with shared.holding(key):
        pending = request.send(shared.owner.address)
        shared.owner.logs("begun", key)
        # SQLite's clock has whole seconds.
        wait_for("the id to expire", lambda: now_ms() > json.loads(request.body)["expires"] + 1000)
    assert "Err" in json.loads(answer(pending).text)["with"]
    assert "expired" in request.post(shared.owner.address).text
    assert (shared.spare.call(key, "add", 0).value, shared.owner.events("begun").count(key)) == (1, 1)


@pytest.mark.slow
def test_m2_a_call_that_kills_its_owner_is_repeated_once_at_most(fresh: Cluster) -> None:
    apps = [fresh.boot(lease=2 * T), fresh.app(), fresh.app()]
    wait_for("three executors", lambda: fresh.settled(3), 0.1)
    with fresh.worker() as worker, fresh.files("crash-a"):
        assert worker.call("a", "run", [["add", 1], ["say", "a"], ["crash", "a"]], timeout=55).error == UNKNOWN
        assert worker.call("a", "add", 1, timeout=55).value == 1
    assert sorted(len(app.events("ran")) for app in apps) == [0, 1, 1]


@pytest.mark.slow
def test_m2_calls_go_on_through_moves_and_a_kill_and_each_has_one_effect(fresh: Cluster) -> None:
    fresh.boot(lease=2 * T)
    fresh.add_spare()
    keys, stop = [fresh.key(shard) for shard in range(SHARDS)], threading.Event()
    answered, unknown = {key: [] for key in keys}, []

    def keep_calling(key: str, name: str) -> None:
        for count in range(100_000):
            if stop.is_set():
                return
            response = worker.call(key, "run", [note(value := f"{name} {count}")], timeout=55)
            if response.status == 504:
                unknown.append(value)
            else:
                answered[key].append((response.value[0], value))

    def progress() -> None:
        before = {key: len(it) for key, it in answered.items()}
        wait_for(
            "calls", lambda: any(it.done() for it in callers) or all(len(answered[k]) > before[k] + 5 for k in keys)
        )

    with fresh.worker() as worker, ThreadPoolExecutor(2 * SHARDS) as pool:
        callers = [pool.submit(keep_calling, key, f"{key} {name}") for key in keys for name in "ab"]
        try:
            for event in (fresh.move, fresh.move, fresh.fail_over):
                progress()
                event()
            progress()
        finally:
            stop.set()
        for caller in callers:
            caller.result()
    for key in keys:
        assert [it for it in fresh.entries(key) if it[1] not in unknown] == sorted(answered[key])
        assert len(set(fresh.notes(key))) == len(fresh.notes(key))
    assert unknown == [], "one crash must leave each call a repeat at the next owner"


def test_j9_bytes_are_an_argument_a_result_and_an_entry_between_languages(shared: Cluster, store: str) -> None:
    others = [it for it in LANGUAGES if it != shared.language]
    with shared.worker(others[store == "sqlite"]) as worker:
        for data in ([], [251, 255], list(range(256))):
            assert answer(worker.send("bytes", shared.key(), bytes=data)).value == [data[::-1], data]


def test_j10_a_method_that_requires_its_object_makes_none_by_a_call_or_a_message(shared: Cluster) -> None:
    app, key, sender = shared.owner, shared.key(), shared.key()
    assert {it.call(key, "existing", [["add", 1]]).error for it in (app, shared.spare)} == {(404, "NOT_FOUND")}
    app.run(sender, tell(key, ["add", 1], method="existing"))
    shared.delivers(sender)
    assert shared.room(key) is None
    app.run(key, ["add", 5])
    assert shared.spare.call(key, "existing", [["add", 1]]).value == [6]
