"""A message takes effect once and in order (M8), and one that fails is never dropped (M9)."""

import re

import pytest

from system.objects.cluster import SHARDS, Cluster, Row, note, now_ms, tell, timer
from system.objects.front import Front
from system.objects.test_operators import objects
from testbed.calls import answer
from testbed.clusters.local import T
from testbed.stores.postgres_relay import Mode
from testbed.waiting import wait_for

FAILING, BACKLOG = "message failing", "message backlog"
MAX_BACKLOG = 1000
# An owner reads all its messages again this often.
REREAD_S = 60


def retry(cluster: Cluster, sender: str) -> None:
    wait_for("the retry", lambda: cluster.run("objects", "retry", "room", sender).returncode == 0, 0.1)


def await_long_pause(cluster: Cluster, sender: str) -> None:
    """It follows many failures, and only the operator can end it in time."""

    def has_long_pause() -> int:
        cluster.sql("UPDATE messages SET failures = 20 WHERE key = $1 AND failures BETWEEN 1 AND 19", sender)
        return cluster.waiting(sender, "failures > 20")

    wait_for("a long pause", has_long_pause, 0.1)


def test_m8_the_messages_of_a_pair_take_effect_once_and_in_order(shared: Cluster) -> None:
    app, sender, receiver = shared.owner, shared.key(), shared.key(1)
    for turn in range(0, 12, 4):
        app.run(sender, tell(receiver, note(turn)), tell(receiver, note(turn + 1), method="run_async"))
        app.open(sender, tell(receiver, note(turn + 2)), tell(receiver, note(turn + 3)), tell(sender, ["due"]))
    shared.delivers(sender)
    assert (shared.notes(receiver), shared.room(sender)) == (list(range(12)), None)


def test_m8_case_95_messages_outlive_their_sender_and_its_successors_take_effect_too(shared: Cluster) -> None:
    app, sender, receiver = shared.owner, shared.key(), shared.key(1)
    with shared.busy(receiver):
        app.run(sender, ["add", 1], tell(receiver, note(1)))
        app.run(sender, tell(receiver, note(2)), ["delete"])
        app.run(sender, ["add", 1], tell(receiver, note(3)))
        assert shared.waiting(sender) == 3
    shared.delivers(sender)
    app.run(sender, ["delete"])
    app.run(sender, ["add", 1], tell(receiver, note(4)))
    shared.delivers(sender)
    assert (shared.entries(receiver), shared.room(receiver).n) == ([(n, n) for n in (1, 2, 3, 4)], 0)


@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
@pytest.mark.parametrize("steps", [[], [["add", 1]], [["delete"]]], ids=["only sends", "changes", "deletes"])
def test_m8_a_commit_that_sends_and_has_no_answer_sends_once(shared: Cluster, mode: Mode, steps: list) -> None:
    app, sender, receiver = shared.owner, shared.key(), shared.key(1)
    app.run(receiver, note("first"))
    fault = shared.relay.plan(mode, "marked")
    assert app.open(sender, *steps, tell(receiver, note("marked"))).status == 200
    shared.delivers(sender)
    assert shared.relay.deliver(fault) == []
    app.open(sender, tell(receiver, note("last")))
    shared.delivers(sender)
    assert shared.notes(receiver) == ["first", "marked", "last"]


@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
@pytest.mark.parametrize("steps", [[], [["add", 1]], [["delete"]]], ids=["passes it on", "changes", "deletes"])
def test_m8_a_commit_that_consumes_and_has_no_answer_consumes_once(shared: Cluster, mode: Mode, steps: list) -> None:
    sender, middle, last = (shared.key(shard) for shard in range(3))
    with shared.holding(middle):
        shared.owner.run(sender, tell(middle, ["hold", middle], tell(last, note("marked")), *steps, method="run_async"))
        shared.owner.logs("begun", middle)
        fault = shared.relay.plan(mode, "marked")
    fault.wait()
    shared.delivers(sender)
    shared.delivers(middle)
    assert shared.relay.deliver(fault) == []
    shared.owner.run(middle, tell(last, note("last")))
    shared.delivers(middle)
    assert (shared.notes(last), shared.room(middle)) == (["marked", "last"], Row(1, 1) if ["add", 1] in steps else None)


@pytest.mark.slow
@pytest.mark.only("postgres")
@pytest.mark.parametrize("lands", [True, False], ids=["lands", "too late"])
def test_m8_the_message_of_an_unknown_commit_is_delivered_if_and_only_if_that_has_landed(
    fresh: Cluster, lands: bool
) -> None:
    app = fresh.boot(store_timeout=4)
    app.run("a", note("first"))
    fault = fresh.relay.plan("withhold", "marked", outage=True)
    assert app.open("a", ["add", 1], tell("b", note("marked"))).error == (504, "OUTCOME_UNKNOWN")
    if lands:
        assert fresh.relay.deliver(fault) == []
    fresh.relay.away = False
    wait_for("the key to serve", lambda: app.open("a").status == 200)
    assert fresh.relay.deliver(fault) == []
    # Nothing else is sent, and the owner reads all its shards only once a minute.
    wait_for("the delivery", lambda: not fresh.waiting("a"), patience=30)
    assert (fresh.room("a").n, fresh.notes("b")) == ((1, ["marked"]) if lands else (0, []))


@pytest.mark.slow
def test_m8_a_delivery_that_is_lost_late_or_doubled_takes_effect_once(fresh: Cluster, front: Front) -> None:
    fresh.admin("undrain", fresh.spare.name)
    for app in (fresh.owner, fresh.spare):
        app.holds(SHARDS // 2)
    sender, receiver = fresh.key(min(fresh.spare.held())), fresh.key(min(fresh.owner.held()))
    front.planned += [front.withhold, front.lose_answer, front.forward, front.lose_answer]
    # Plain methods would share a delivery.
    fresh.spare.run(sender, *(tell(receiver, note(n), method="run_async") for n in range(4)))
    fresh.delivers(sender)
    for request in front.seen[:]:
        front.forward(request)
    assert (fresh.notes(receiver), len(front.planned)) == ([0, 1, 2, 3], 0)


@pytest.mark.slow
def test_m8_messages_keep_their_order_through_a_move_and_the_kills_of_both_sides(fresh: Cluster) -> None:
    fresh.boot(lease=2 * T)
    fresh.add_spare()
    senders, receiver, stops = [fresh.key(shard) for shard in range(SHARDS)], fresh.key(), (10, 20, 30)
    with fresh.holding("30"):
        with fresh.holding("20"):
            with fresh.holding("10"):
                for sender in senders:
                    holds = {n: [["hold", str(n)]] for n in stops if sender == senders[1]}
                    steps = [
                        tell(receiver, note([sender, n]), *holds.get(n, ()), method="run_async") for n in range(40)
                    ]
                    fresh.owner.run(sender, *steps)
                fresh.owner.logs("begun", "10")
                fresh.begin_move()
                wait_for("the hand-over to begin", lambda: 0 not in fresh.owner.held())
            fresh.finish_move().logs("begun", "20")
            fresh.fail_over()
        fresh.owner.logs("begun", "30")
        fresh.owner.kill()
    fresh.replace_owner()
    fresh.delivers(*senders)
    notes = fresh.notes(receiver)
    assert [[n for by, n in notes if by == sender] for sender in senders] == [list(range(40))] * SHARDS


@pytest.mark.slow
def test_m9_case_96_a_failing_message_holds_up_only_its_pair_and_shows_in_status_until_it_succeeds(
    shared: Cluster,
) -> None:
    sender, receiver, other = shared.key(), shared.key(1), shared.key(2)
    with shared.files(f"fail-{sender}"):
        shared.owner.run(sender, tell(receiver, note(1), ["fail", sender]), tell(receiver, note(2)))
        shared.owner.run(sender, tell(receiver, note(3)), tell(other, tell(receiver, note("flows"))))
        wait_for("the other pairs", lambda: shared.notes(receiver) == ["flows"])
        shared.shows((FAILING, sender))
        shared.move()

        await_long_pause(shared, sender)
        [(number,)] = shared.sql("SELECT id FROM messages WHERE key = $1 AND failures > 0", sender)
        status = shared.says("planned failure", "status")
        assert status.returncode == 1
        assert re.search(
            f'{FAILING}: room "{sender}" on {shared.owner.name}.*{number}.*{receiver}', status.stdout, re.DOTALL
        )
        assert (shared.notes(receiver), shared.owner.metric("messages_failing")) == (["flows"], 1)
    retry(shared, sender)
    shared.delivers(sender)
    assert shared.notes(receiver) == ["flows", 1, 2, 3]
    shared.shows()


def test_m9_an_operator_drops_a_failing_message_by_sql_and_its_pair_goes_on(shared: Cluster) -> None:
    sender, receiver = shared.key(), shared.key(1)
    with shared.files(f"fail-{sender}"):
        shared.owner.run(sender, tell(receiver, ["fail", sender], note(1)), tell(receiver, note(2)))
        number = re.search(r"id (\d+)", shared.says(FAILING, "status").stdout)[1]
        shared.sql(f"DELETE FROM messages WHERE id = {number}")
        wait_for("the next message", lambda: shared.notes(receiver) == [2])
        shared.shows()


@pytest.mark.only("python", "postgres")
def test_m9_a_pair_goes_on_once_status_has_lost_its_deleted_message(fresh: Cluster) -> None:
    fresh.boot()
    sender, receiver, other = fresh.key(), fresh.key(1), fresh.key()
    with fresh.files(f"fail-{sender}"):
        fresh.owner.run(sender, tell(receiver, ["fail", sender], note(1)), tell(receiver, note(2)))
        await_long_pause(fresh, sender)
        fresh.says("attempt 21", "status")
        fresh.sql("DELETE FROM messages WHERE key = $1 AND failures > 0", sender)

        # Another failure makes the owner read the failing messages again.
        fresh.owner.run(other, tell(receiver, ["fail", sender]))
        fresh.shows((FAILING, other))
        wait_for("the next message", lambda: fresh.notes(receiver) == [2], patience=REREAD_S / 2)


def test_m9_a_rejected_message_leaves_its_queue_is_logged_and_changes_nothing(shared: Cluster) -> None:
    sender, receiver = shared.key(), shared.key(1)
    shared.owner.run(sender, tell(receiver, note(1), ["reject", f"NO_{sender}"]), tell(receiver, note(2)))
    shared.delivers(sender)
    assert shared.entries(receiver) == [(1, 2)]
    wait_for("the log", lambda: f"NO_{sender}" in shared.owner.log.read_text())


@pytest.mark.slow
def test_m9_case_94_a_method_that_the_owner_lacks_refuses_calls_and_its_messages_wait_for_the_release(
    fresh: Cluster,
) -> None:
    old, new = fresh.boot(), fresh.add_spare(release=2)
    assert new.call("b", "newer", [note("call")]).error == (501, "UNKNOWN_METHOD")
    assert "newer" in new.last_error()
    old.run("a", tell("b", note(1), method="newer"), tell("b", note(2)))
    assert "newer" in fresh.says(FAILING, "status").stdout
    assert fresh.room("b") is None
    fresh.move()
    fresh.delivers("a")
    assert (old.call("b", "newer", [note(3)]).value, fresh.notes("b")) == ([3], [1, 2, 3])


@pytest.mark.slow
def test_m9_a_full_backlog_refuses_callers_and_lets_messages_and_timers_go_tenfold_beyond(fresh: Cluster) -> None:
    app, full = fresh.boot(), (429, "BACKLOG_FULL")
    fresh.add_spare()
    with fresh.files("fail-b"):
        # A retry of the first message would count as a waiting turn, so it fails only after the calls have queued up.
        with fresh.holding("b"):
            app.run("a", tell("b", ["hold", "b"], ["fail", "b"], method="run_async"))
            app.logs("begun", "b")
            app.run("a", ["times", MAX_BACKLOG - 2, tell("b")])
            with fresh.busy("a"):
                calls = [fresh.enqueue("a", ["add", 1], tell(to)) for to in "bbc"]
        assert answer(calls.pop(1)).error == full
        assert [answer(it).value[0] for it in calls] == [1, 2]
        assert app.open("a", ["add", 1], tell("b")).error == full
        fresh.shows((BACKLOG, "a"), (FAILING, "a"))

        app.run("a", timer("a", ["times", MAX_BACKLOG, tell("b")], after=0))
        wait_for("the timer", lambda: fresh.waiting("a", "to_key = 'b'") == 2 * MAX_BACKLOG)
        app.run("d", *[tell("a", ["times", MAX_BACKLOG, tell("b")])] * 9)
        wait_for("the tenfold bound", lambda: fresh.waiting("a", "to_key = 'b'") == 10 * MAX_BACKLOG)
        wait_for("the last turn to be refused", lambda: fresh.waiting("d", "retry_at IS NOT NULL"))
        assert (fresh.waiting("a", "to_key = 'b'"), fresh.room("a").n) == (10 * MAX_BACKLOG, 2)
        first = "SELECT min(number) FROM messages WHERE to_key = 'b'"
        fresh.sql(f"DELETE FROM messages WHERE key = 'd' OR number >= ({first}) + 5")
        assert fresh.waiting("a", "to_key = 'b'") == 5
    # Its pause may end before the command comes.
    wait_for("the retry", lambda: not fresh.waiting("a") or fresh.run("objects", "retry", "room", "a").returncode == 0, 0.1)
    fresh.delivers("a")
    fresh.shows()
    assert app.run("a", ["add", 1], tell("b"))[0] == 3


@pytest.mark.slow
def test_m9_a_message_that_ends_processes_is_stopped_by_name_until_it_is_retried(fresh: Cluster) -> None:
    app, crashes = fresh.boot(lease=2 * T), 0
    with fresh.files("crash-b"):
        with fresh.holding("b"):
            app.run("a", tell("b", ["hold", "b"], note(1), ["crash", "b"], method="run_async"), tell("b", note(2)))
        stopped = "error LIKE '%keeps ending processes%'"
        while (
            wait_for("a crash", lambda: fresh.waiting("a", stopped) or fresh.owner.has_ended())
            and fresh.owner.has_ended()
        ):
            crashes += 1
            assert crashes <= 6
            fresh.owner = fresh.app()
        fresh.shows((FAILING, "a"))
        assert "; stopped until it is retried" in objects(fresh, "show", "room", "a").stdout
        assert fresh.owner.run("b", note(0)) == [1]
        fresh.timers_pass(now_ms() + 500)
        assert not fresh.owner.events("begun")
    retry(fresh, "a")
    fresh.delivers("a")
    assert fresh.notes("b") == [0, 1, 2]
    fresh.shows()
