"""A rejected message is kept for an operator (A4), and so is one that would bring a deleted object back (A5)."""

from collections.abc import Iterator
from typing import Any

import pytest

from system.objects.cluster import HOUR_MS, Cluster, note, now_ms, tell, timer
from system.objects.test_operators import FAILED, FINE, objects, report
from testbed.calls import answer
from testbed.commands import output
from testbed.waiting import wait_for

DAY_MS = 24 * HOUR_MS


@pytest.fixture
def cluster(shared: Cluster) -> Iterator[Cluster]:
    """The shared cluster, without the kept messages of other tests."""
    objects(shared, "drop", "room", "--kept")
    yield shared
    objects(shared, "drop", "room", "--kept")


def kept(cluster: Cluster) -> list[Any]:
    return report(cluster, "list", "--kept")["messages"]


def status_notes(cluster: Cluster) -> str:
    return "".join(it for it in cluster.report("status")["notes"] if it.startswith("message kept"))


def fire(cluster: Cluster, sender: str) -> None:
    """Makes the timers of `sender` due, and waits until they have left their queue."""
    cluster.sql(f"UPDATE messages SET due_at = {cluster.database.time(now_ms())} WHERE key = $1", sender)
    cluster.move()
    cluster.delivers(sender)


def test_a4_a_rejected_message_is_kept_listed_and_noted_until_it_is_dropped(cluster: Cluster) -> None:
    sender, receiver = cluster.key(), cluster.key(1)
    cluster.owner.run(sender, ["add", -30], tell(receiver, ["add", 30], ["reject", "CLOSED"]), tell(receiver, note(2)))
    cluster.delivers(sender)
    assert (cluster.notes(receiver), cluster.room(receiver).n) == ([2], 0)

    [message] = kept(cluster)
    assert (message["sender"]["key"], message["key"], message["code"]) == (sender, receiver, "CLOSED")
    [(expiry,)] = cluster.sql(f"SELECT {cluster.database.as_ms('expires_at')} FROM outcomes WHERE kind = '#kept'")
    assert abs(expiry - now_ms() - 30 * DAY_MS) < HOUR_MS
    assert message["id"] in output(objects(cluster, "list", "room", "--kept"))
    assert report(cluster, "list", "counter", "--kept")["messages"] == []
    assert "kinds that have some: room" in output(objects(cluster, "list", "rom", "--kept")).replace('"', "")
    assert "add --kept" in objects(cluster, "retry", "room", "--method", "run").stdout
    for key in (sender, receiver):
        assert report(cluster, "show", "room", key)["kept"]["items"][0]["value"] == [[["add", 30], ["reject", "CLOSED"]]]
    assert "CLOSED" in output(objects(cluster, "show", "room", sender))

    wait_for("the note", lambda: message["id"] in status_notes(cluster), 0.1)
    assert (receiver in status_notes(cluster), cluster.problems()) == (True, [])

    refused = objects(cluster, "retry", "room", receiver, "--message", message["id"])
    assert (refused.returncode, "CLOSED" in refused.stderr, kept(cluster)) == (FAILED, True, [message])

    drops = [objects(cluster, "drop", "room", sender, "--message", message["id"]).returncode for _ in range(2)]
    assert (drops, kept(cluster), cluster.room(receiver).n) == ([FINE, FAILED], [], 0)
    wait_for("the note to go", lambda: not status_notes(cluster), 0.1)


@pytest.mark.slow
def test_a4_a_new_owner_notes_a_kept_message_and_status_succeeds(fresh: Cluster) -> None:
    fresh.boot().run("a", tell("b", ["reject", "CLOSED"]))
    wait_for("the note", lambda: status_notes(fresh), 0.1)
    assert fresh.run("status").returncode == FINE

    fresh.add_spare()
    successor = fresh.move()
    wait_for("the successor's note", lambda: f"on {successor.name}:" in status_notes(fresh), 0.1)


def test_a5_a_timer_does_not_bring_a_deleted_object_back_until_an_operator_retries_it(cluster: Cluster) -> None:
    shop, account = cluster.key(), cluster.key(1)
    cluster.owner.run(account, ["add", 100])
    cluster.owner.run(shop, timer(account, ["add", 5], after=HOUR_MS))
    cluster.owner.open(account, ["delete"])
    records = cluster.sql("SELECT key, id, CAST(outcome AS TEXT) FROM outcomes WHERE kind = '#deletion'")
    assert records and account not in str(records)

    fire(cluster, shop)
    [message] = kept(cluster)
    assert (cluster.room(account), message["code"]) == (None, "LEASEHOLD_DELETED")

    retries = [objects(cluster, "retry", "room", shop, "--message", message["id"]).returncode for _ in range(2)]
    assert (retries, cluster.room(account).n, kept(cluster)) == ([FINE, FAILED], 5, [])


def test_a5_messages_that_wait_for_a_deleting_turn_are_kept_and_a_newer_one_creates(cluster: Cluster) -> None:
    app, sender, receiver = cluster.owner, cluster.key(), cluster.key(1)
    app.run(receiver, note("old"))
    with cluster.holding(receiver):
        deletion = app.send("open", receiver, steps=[["hold", receiver], ["delete"]])
        app.logs("begun", receiver)
        app.run(sender, *(tell(receiver, note(number)) for number in range(3)))
        app.reports("waiting_turns", 1)
    assert answer(deletion).status == 200
    cluster.delivers(sender)
    assert (cluster.room(receiver), len(kept(cluster))) == (None, 3)

    app.run(sender, tell(receiver, note("newer")))
    cluster.delivers(sender)
    assert report(cluster, "retry", "room", "--method", "run", "--kept")["retried"] == 3
    assert (cluster.notes(receiver), kept(cluster)) == (["newer", 0, 1, 2], [])


@pytest.mark.slow
@pytest.mark.only("postgres", "rust")
def test_a5_after_an_upgrade_a_login_that_may_alter_nothing_deletes_for_good(fresh: Cluster) -> None:
    fresh.boot().run("account", ["add", 100])
    fresh.sql("ALTER TABLE messages DROP COLUMN stored_at")
    fresh.owner.run("shop", timer("account", ["add", 5], after=HOUR_MS))
    fresh.use_limited_login()
    fresh.add_spare()
    limited = fresh.move()
    output(objects(fresh, "delete", "room", "account"))
    wait_for("the cure", lambda: "shard-manager objects schema" in limited.log.read_text())

    fire(fresh, "shop")
    assert (fresh.room("account"), len(kept(fresh))) == (None, 1)

    fresh.apply_schema()
    fresh.owner.run("shop", timer("account", ["add", 7], after=0))
    fresh.delivers("shop")
    assert fresh.room("account").n == 7
