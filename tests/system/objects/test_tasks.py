"""Tasks through moves, stops and faults. tasks.py describes them. `single` has one try, so no fault may use it."""

import signal

import pytest

from system.objects.cluster import SHARDS, STORE_TIMEOUT, Cluster, now_ms, start
from system.objects.test_background import restart_until
from system.objects.test_operators import report
from testbed.clusters.local import G, T
from testbed.waiting import wait_for

# A busy machine must not make a running attempt look silent.
LEASE = 2 * T
# Of the tasks `hasty` and `narrow`.
TIMEOUT_MS, LIMIT = 4000, 3


def ended_by(attempt: int) -> list[str]:
    """The notes of a task whose earlier attempts were cut."""
    return [*(f"begun {it + 1}" for it in range(attempt)), f"ended {attempt}", f"result {attempt}"]


def test_j4_an_attempt_stays_in_its_process_through_a_move_and_ends_at_the_next_owner(shared: Cluster) -> None:
    former, key = shared.owner, shared.key()
    with shared.holding(key):
        former.begin_task(key)
        shared.move()
        shared.timers_pass()
    assert (shared.final_notes(key), key in former.events("calling")) == (ended_by(1), True)


@pytest.mark.slow
@pytest.mark.only("postgres", "python")
def test_j4_an_attempt_outlasts_leases_and_the_death_of_its_keys_owner_without_a_write(fresh: Cluster) -> None:
    former, _ = fresh.boot(lease=LEASE), fresh.add_spare("rust")
    with fresh.holding("a"):
        former.begin_task("a")
        written = fresh.sql(version := "SELECT xmin::text FROM messages WHERE key = 'a'")
        fresh.move()
        fresh.timers_pass(now_ms() + int(2000 * LEASE))
        fresh.fail_over()
        fresh.timers_pass()
        assert fresh.sql(version) == written
    assert fresh.final_notes("a") == ended_by(1)


@pytest.mark.parametrize("how", ["cancel", "delete"])
def test_j2_an_attempt_in_another_process_is_told_of_its_end_and_stores_nothing(shared: Cluster, how: str) -> None:
    former, key = shared.owner, shared.key()
    with shared.files(f"deaf-{key}"):
        with shared.holding(key):
            former.begin_task(key)
            shared.move().run(key, ["cancel", key] if how == "cancel" else ["delete"])
            former.logs("signalled", key)
        former.logs("refused", key)
    assert (shared.final_notes(key), bool(shared.room(key))) == ((["begun 1"], True) if how == "cancel" else ([], False))


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("keeps_quotas", [False, True], ids=["plain", "with a quota and no drain"])
def test_j5_a_stop_hands_the_shards_over_and_waits_for_the_attempt(fresh: Cluster, keeps_quotas: bool) -> None:
    former = fresh.boot(stop_drain=0) if keeps_quotas else fresh.boot()
    if keeps_quotas:
        fresh.admin("quota", "set", "slots", "--concurrency", 1)
    with fresh.holding("a"):
        former.begin_task("a")
        fresh.owner = fresh.app()
        fresh.owner.holds(SHARDS // 2)
        former.signal(signal.SIGTERM)
        fresh.owner.holds(SHARDS)
        fresh.timers_pass(now_ms() + 1000)
        former.must_run()
    assert former.exit_code() in (0, -signal.SIGTERM)
    assert fresh.final_notes("a") == ended_by(1)


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_j5_case_100_a_task_with_one_try_that_ignores_the_signal_outlasts_three_stops(fresh: Cluster) -> None:
    """The lease is long, so each attempt was given back."""
    app = fresh.boot(grace=G, stop_drain=G)
    with fresh.files("deaf-a"), fresh.holding("a"):
        app.begin_task("a")
        for _ in range(3):
            former, app = app, fresh.app(grace=G, stop_drain=G)
            app.holds(SHARDS // 2)
            fresh.stop(former.name, (0, -signal.SIGTERM))
            assert former.events("signalled") == ["a"]
            app.logs("attempt", "a")
    assert fresh.final_notes("a") == ended_by(4)


@pytest.mark.slow
@pytest.mark.only("postgres", "rust", "node")
def test_j5_the_last_executor_gives_its_attempts_back_without_waiting_for_its_grace(fresh: Cluster) -> None:
    with fresh.holding("a"):
        fresh.boot().begin_task("a")
        fresh.stop(fresh.owner.name)
    fresh.app()
    assert fresh.final_notes("a") == ended_by(2)


@pytest.mark.slow
def test_j1_case_102_after_all_processes_are_killed_the_task_ends_without_a_call(fresh: Cluster) -> None:
    with fresh.holding("a"):
        fresh.boot(lease=LEASE).begin_task("a")
        fresh.kill_with_children(fresh.owner)
    fresh.app()
    assert fresh.final_notes("a") == ended_by(2)


@pytest.mark.slow
@pytest.mark.only("sqlite", "python", "node")
def test_j2_the_death_of_the_holder_signals_the_attempt_and_another_begins(fresh: Cluster) -> None:
    app = fresh.boot(lease=LEASE)
    with fresh.files("deaf-a"), fresh.holding("a"):
        app.begin_task("a")
        fresh.adopt(*app.children()).kill()
        app.logs("signalled", "a")
        app.logs("attempt", "a", 2)
    app.logs("refused", "a")
    assert fresh.final_notes("a") == ended_by(2)


@pytest.mark.slow
def test_j2_case_101_a_frozen_attempt_is_replaced_is_told_so_and_stores_nothing_more(fresh: Cluster) -> None:
    """The attempt of `eager` calls as soon as it wakes."""
    former = fresh.boot(lease=LEASE)
    processes = [former, *fresh.adopt_children(former)]
    with fresh.files("deaf-a"), fresh.holding("a"):
        with fresh.holding("eager"):
            for key in ("a", "eager"):
                former.begin_task(key)
            with fresh.writers_blocked():  # so that it is not frozen with SQLite's lock
                for process in processes:
                    process.freeze()
        fresh.replace_owner().logs("attempt", "a")
        fresh.delivers("eager")
        for process in processes:
            process.thaw()
        former.logs("signalled", "a")
    former.logs("refused", "a")
    assert fresh.final_notes("a") == fresh.notes("eager") == ended_by(2)


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_j4_while_the_database_is_away_a_call_waits_beyond_the_timeout_and_uses_no_try(fresh: Cluster) -> None:
    app = fresh.boot(store_timeout=STORE_TIMEOUT)
    with fresh.holding("a"):
        app.begin_task("a", "hasty")
        fresh.relay.go_away()
    app.logs("calling", "a")
    # This takes ten seconds.
    fresh.says("objects database failing", "status")
    fresh.relay.away = False
    assert fresh.final_notes("a") == ended_by(1)


@pytest.mark.only("postgres", "rust")  # The holder runs the same code.
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
@pytest.mark.parametrize("marker", ["ended 1", "done"], ids=["its call", "its end"])
def test_j3_a_commit_of_a_task_without_an_answer_is_applied_once(shared: Cluster, mode: str, marker: str) -> None:
    key = shared.key()
    with shared.holding(key):
        shared.owner.begin_task(key)
        fault = shared.relay.plan(mode, marker)
    shared.delivers(key)
    assert (shared.relay.deliver(fault), shared.final_notes(key)) == ([], ended_by(1))


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_j3_a_task_that_hangs_uses_its_tries_blocks_no_turn_and_stores_nothing_later(shared: Cluster) -> None:
    app, key, began = shared.owner, shared.key(), now_ms()
    with shared.files(f"deaf-{key}"), shared.holding(key):
        app.begin_task(key, "hasty")
        assert app.run(key, ["add", 1]) == [1]
        shared.delivers(key)
        assert now_ms() - began >= 2 * TIMEOUT_MS
        app.logs("signalled", key, 2)
    app.logs("refused", key, 2)
    assert shared.final_notes(key) == ["begun 1", "begun 2", "failure Timeout"]


@pytest.mark.slow
def test_j6_tasks_beyond_the_limit_wait_delay_no_other_task_and_each_runs_once(shared: Cluster) -> None:
    app, other, keys = shared.owner, shared.key(), [shared.key(it % SHARDS) for it in range(11 * LIMIT)]
    begun = lambda: [it for it in app.events("attempt") if it in keys]
    with shared.holding("narrow"):
        for key in keys:
            app.run(key, start("narrow", "narrow"))
        wait_for("the first attempts", lambda: len(begun()) >= LIMIT)
        app.begin_task(other)
        shared.delivers(other)
        assert len(begun()) == LIMIT
    assert [shared.final_notes(key) for key in keys] == [ended_by(1)] * len(keys)


@pytest.mark.slow
@pytest.mark.only("postgres", "rust")  # The holder runs the same code.
def test_j5_status_names_the_suspects_that_wait_and_all_run_after_a_quiet_period(fresh: Cluster) -> None:
    app = fresh.boot(lease=LEASE)
    with fresh.holding("a", "b"):
        for key in "ab":
            app.begin_task(key)
        for _ in range(2):
            for key in "ab":
                app.logs("attempt", key)
            fresh.kill_with_children(app)
            app = fresh.app()
        fresh.says("task waiting", "status")
        for key in "ab":
            app.logs("attempt", key)
        fresh.shows()
    assert [fresh.final_notes(key)[-1] for key in "ab"] == ["result 3"] * 2


@pytest.mark.slow
@pytest.mark.only("postgres", "rust", "python")
def test_j5_a_task_that_ends_processes_is_stopped_by_name_and_those_beside_it_end(fresh: Cluster) -> None:
    app, healthy = fresh.boot(lease=T), ["a", "b", "c"]
    with fresh.files("crash-poison"):
        with fresh.holding(*healthy):
            for key in (*healthy, "poison"):
                with fresh.holding("poison"):
                    app.begin_task(key)
            app.exit_code()
            with fresh.holding("poison"):
                app = fresh.app()
                for key in (*healthy, "poison"):
                    app.logs("attempt", key)
            app.exit_code()
        restart_until(fresh, "keeps ending processes")
        for key in healthy:
            assert sum(it.startswith("result") for it in fresh.final_notes(key)) == 1
        fresh.shows(("task failing", "poison"))
        [task] = report(fresh, "show", "room", "poison")["tasks"]["items"]
        assert (task["used_tries"], task["crashes"] > 2) == (0, True)
    fresh.admin("objects", "retry", "room", "poison")
    assert fresh.final_notes("poison")[-1] == f"result {task['attempt'] + 1}"
    fresh.shows()
