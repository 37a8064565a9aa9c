"""A pair's messages share commits, and keep their order (M5, M8)."""

import pytest

from system.objects.cluster import Cluster, note, tell
from testbed.waiting import wait_for


def test_m8_the_waiting_messages_of_a_pair_share_commits(shared: Cluster) -> None:
    sender, receiver = shared.key(), shared.key(1)
    delivered = shared.owner.metric("messages_total", outcome="delivered")
    shared.owner.run(sender, *(tell(receiver, note(number)) for number in range(300)))
    shared.delivers(sender)
    assert shared.notes(receiver) == list(range(300))
    assert shared.room(receiver).version < 300
    wait_for("each to be counted", lambda: shared.owner.metric("messages_total", outcome="delivered") >= delivered + 300)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["run", "run_async"])
def test_m9_no_message_runs_behind_one_that_fails(fresh: Cluster, method: str) -> None:
    app = fresh.boot()
    first = [tell("b", note(1)), tell("b", note("rejected"), ["reject", "NO"]), tell("b", note(2))]
    with fresh.files("fail-third"):
        app.run("a", *first, tell("b", note(3), ["fail", "third"], method=method), tell("b", ["say", "last"], note(4)))
        fresh.fails("a")
        assert (fresh.notes("b"), fresh.waiting("a"), app.events("ran")) == ([1, 2], 2, [])
    fresh.delivers("a")
    assert fresh.notes("b") == [1, 2, 3, 4]
    assert "rejected a message" in app.log.read_text()


@pytest.mark.slow
def test_m8_a_successor_that_an_operator_drops_has_no_effect_and_the_others_have_one(fresh: Cluster) -> None:
    app = fresh.boot()
    with fresh.busy("b"):
        app.run("a", *(tell("b", note(name)) for name in ("first", "dropped", "last")))
        app.reports("waiting_turns", 1)
        fresh.sql("DELETE FROM messages WHERE CAST(args AS text) LIKE '%dropped%'")
    fresh.delivers("a")
    assert fresh.notes("b") == ["first", "last"]


@pytest.mark.only("postgres")
@pytest.mark.parametrize("mode", ["lose answer", "withhold"])
def test_m8_a_shared_commit_without_an_answer_consumes_each_once(shared: Cluster, mode: str) -> None:
    sender, receiver = shared.key(), shared.key(1)
    with shared.busy(receiver):
        shared.owner.run(sender, *(tell(receiver, note(f"marked {number}")) for number in range(20)))
        fault = shared.relay.plan(mode, "marked")
    fault.wait()
    shared.delivers(sender)
    assert shared.relay.deliver(fault) == []
    assert shared.notes(receiver) == [f"marked {number}" for number in range(20)]


@pytest.mark.slow
@pytest.mark.only("postgres", "node")
def test_an_open_snapshot_does_not_make_each_message_pass_all_removed_ones(fresh: Cluster) -> None:
    app, rounds, each = fresh.boot(), 60, 20
    app.run("a", note("first"))
    fresh.sql("BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert fresh.waiting("a") == 0
    for number in range(1, rounds + 1):
        app.run("a", ["times", each, tell("b", ["add", 1])])
        wait_for("the messages", lambda total=number * each: app.ask("b").value["n"] == total)
    fresh.sql("ROLLBACK")
    # A session reports its counts when it ends.
    fresh.kill_with_children(app)
    others = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    wait_for("the sessions to end", lambda: not fresh.sql(others))
    [(passed,)] = fresh.sql("SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'messages_pairs'")
    assert rounds * each <= passed < 30 * rounds * each
