"""All objects of a kind are listed, and migrated (J11, X11)."""

import json
import signal
from typing import Any

import pytest

from system.objects.cluster import SHARDS, Cluster, note
from system.objects.test_operators import FAILED, TRY_AGAIN, USAGE, begin, objects, report
from system.objects.test_rollbacks import profile
from system.objects.test_secret import secret_of
from testbed.calls import answer
from testbed.commands import output
from testbed.waiting import wait_for


def profiles(cluster: Cluster) -> dict[str, tuple[Any, int]]:
    """The state and the version of each."""
    rows = cluster.sql("SELECT key, state, version FROM objects WHERE kind = 'profile'")
    return {key: (json.loads(state), version) for key, state, version in rows}


@pytest.mark.slow
def test_j11_a_worker_and_an_executor_list_the_keys_of_a_kind_by_pages_in_byte_order(fresh: Cluster) -> None:
    app, keys = fresh.boot(), ["B", "a", "a b", "z", "é"]
    for key in ("deleted", *reversed(keys)):
        app.run(key, ["add", 1])
    app.run("deleted", ["delete"])
    app.change("of another kind", add=1)
    (file := fresh.folder / "secret").write_text(secret_of(fresh))
    with fresh.worker(secret_file=str(file)) as worker:
        for caller in (worker, app):
            pages = [answer(caller.send("keys", "", limit=3, **it)).value for it in ({}, {"after": "a b"}, {"after": "é"})]
            assert pages == [keys[:3], keys[3:], []]


@pytest.mark.slow
def test_j11_migrate_stores_each_changed_state_once_and_goes_on_after_one_that_fails(fresh: Cluster) -> None:
    fresh.boot(release=3)
    # More than the command reads at a time.
    old = [f"old-{it}" for it in range(260)]
    for key, state in (dict.fromkeys(old, profile(0, 2)) | {"new": profile(0, 3), "bad": {"phones": 7}}).items():
        fresh.insert(key, json.dumps(state), "profile")
    expected = profiles(fresh) | dict.fromkeys(old, (profile(0, 3), 2))

    first = objects(fresh, "migrate", "profile")
    assert (first.returncode, first.stdout) == (FAILED, "profile: 260 migrated, 1 unchanged, 1 failed\n"), first.stderr
    assert "profile bad is not migrated" in first.stderr
    again = report(fresh, "migrate", "profile")
    assert (again["unchanged"], [it["key"] for it in again["failures"]], again["complete"]) == (261, ["bad"], True)
    assert profiles(fresh) == expected


@pytest.mark.slow
def test_j11_migrate_fails_while_older_code_owns_a_key_and_succeeds_after_the_rollout(fresh: Cluster) -> None:
    fresh.boot(release=2)
    new = fresh.app(release=3)
    new.holds(SHARDS // 2)
    # Only the last row needs the migration. Together they are too large for one request.
    for number in range(40):
        fresh.insert(f"done-{number}", json.dumps(profile(0, 3) | {"email": '"' * 50_000}), "profile")
    key = fresh.key(min(set(range(SHARDS)) - new.held().keys()))
    fresh.insert(key, json.dumps(profile(0, 2)), "profile")
    expected = profiles(fresh) | {key: (profile(0, 3), 2)}
    early = objects(fresh, "migrate", "profile")
    assert (early.returncode, "let the rollout finish" in early.stderr, "--after" in early.stderr) == (TRY_AGAIN, True, False)

    fresh.admin("drain", fresh.owner.name)
    new.holds(SHARDS)
    # The same migration in another language is no rollout.
    fresh.app({"python": "node", "node": "rust", "rust": "python"}[fresh.language], release=3).holds(SHARDS // 2)
    assert output(objects(fresh, "migrate", "profile")) == "profile: 1 migrated, 40 unchanged, 0 failed\n"
    assert profiles(fresh) == expected


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_j11_migrate_waits_for_turns_shows_progress_can_be_resumed_and_creates_no_object(fresh: Cluster) -> None:
    app = fresh.boot()
    for key in "abcd":
        app.change(key, add=1)
    with fresh.holding("b"):
        deletion, migration = app.begin("b", "b", delete=True), begin(fresh, "migrate", "counter")
        wait_for("the progress", lambda: "of 4; done up to the key a" in migration.log_tail() or migration.must_run())
        migration.signal(signal.SIGTERM)
        assert (migration.exit_code(), "--after the key a" in migration.log_tail()) == (TRY_AGAIN, True)
        resumed = begin(fresh, "migrate", "counter", "--after", "a")
        wait_for("the progress", lambda: "of 3;" in resumed.log_tail() or resumed.must_run())
    assert (answer(deletion).status, resumed.exit_code(), fresh.row("b")) == (200, 0, None)
    assert "counter: 0 migrated, 3 unchanged, 0 failed\n" in resumed.log_tail()


@pytest.mark.slow
@pytest.mark.only("postgres")
def test_j11_migrate_stops_at_an_owner_that_does_not_declare_the_kind(shared: Cluster) -> None:
    shared.insert("a", "{}", "undeclared")
    for kind in ("undeclared", "misspelt"):
        refused = objects(shared, "migrate", kind)
        assert (refused.returncode, "must declare the kind" in refused.stderr) == (FAILED, True), refused


def test_x11_migrate_stores_defaults_once_and_keeps_unknown_fields(fresh: Cluster) -> None:
    fresh.boot(release=2)
    old = {"name": "Ada", "address": {"city": "Bonn"}, "phones": [{"number": "1", "later": 2}], "later": [1]}
    fresh.insert("ada", json.dumps(old), "profile")
    read = old | {
        "visits": 0,
        "email": None,
        "address": {"city": "Bonn", "zip": None},
        "phones": [{"number": "1", "label": None, "later": 2}],
        "devices": {},
    }

    assert output(objects(fresh, "migrate", "profile")) == "profile: 1 migrated, 0 unchanged, 0 failed\n"
    assert fresh.sql("SELECT key FROM objects WHERE state->>'visits' IS NOT NULL") == [("ada",)]
    assert output(objects(fresh, "migrate", "profile")) == "profile: 0 migrated, 1 unchanged, 0 failed\n"
    assert profiles(fresh) == {"ada": (read, 2)}


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_x11_older_code_stores_no_defaults_during_a_rollout(fresh: Cluster) -> None:
    fresh.boot(release=2)
    fresh.app(release=3).holds(SHARDS // 2)
    for shard in range(SHARDS):
        fresh.insert(fresh.key(shard), json.dumps(profile(0, 3)), "profile")
    fresh.insert("bad", '{"phones":7}', "profile")
    before = profiles(fresh)

    assert objects(fresh, "migrate", "profile").returncode == TRY_AGAIN
    assert profiles(fresh) == before


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_x11_a_state_that_no_owner_can_decode_is_not_taken_for_a_rollout(fresh: Cluster) -> None:
    fresh.boot(release=2)
    fresh.app(release=2).holds(SHARDS // 2)
    for key, state in {"a": profile(0, 1), "bad": {"phones": 7}, "c": profile(0, 1)}.items():
        fresh.insert(key, json.dumps(state), "profile")

    done = objects(fresh, "migrate", "profile")
    assert (done.returncode, done.stdout) == (FAILED, "profile: 2 migrated, 0 unchanged, 1 failed\n"), done.stderr


def test_x11_a_method_runs_on_every_object_and_goes_on_after_one_that_fails(fresh: Cluster) -> None:
    app = fresh.boot()
    for key in "ac":
        app.run(key, ["add", 1])
    fresh.insert("b", '{"n":"many"}' if fresh.language != "node" else "null", "room")

    done = objects(fresh, "migrate", "room", "--method", "run", "--args", json.dumps([[["add", 2], note("seen")]]))
    assert (done.returncode, done.stdout) == (FAILED, "room: 2 migrated, 0 unchanged, 1 failed\n"), done.stderr
    assert "room b is not migrated" in done.stderr
    assert [(fresh.room(key).n, fresh.notes(key)) for key in "ac"] == [(3, ["seen"])] * 2


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_x11_a_method_does_not_create_an_object_that_was_deleted_meanwhile(fresh: Cluster) -> None:
    app = fresh.boot()
    for key in "ab":
        app.run(key, ["add", 1])
    with fresh.busy("a"):
        migration = begin(fresh, "migrate", "room", "--method", "add", "--args", "[2]", "--concurrency", "1")
        app.reports("waiting_turns", 1)
        app.run("b", ["delete"])

    assert (migration.exit_code(), fresh.room("a").n, fresh.room("b")) == (0, 3, None)
    assert "room: 1 migrated, 1 unchanged, 0 failed\n" in migration.log_tail()


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_x11_a_wrong_method_or_wrong_arguments_stop_the_command(fresh: Cluster) -> None:
    fresh.boot().run("a", ["add", 1])
    cases = [
        (["--method", "misspelt"], FAILED, "misspelt"),
        (["--method", "#migrate"], USAGE, "method"),
        (["--method", "add", "--args", "2"], USAGE, "JSON array"),
        (["--args", "[2]"], USAGE, "--method"),
    ]
    # JavaScript has no types that arguments could fail to fit.
    if fresh.language != "node":
        cases.append((["--method", "add", "--args", '["two"]'], USAGE, "--args do not fit"))
    for words, code, text in cases:
        refused = objects(fresh, "migrate", "room", *words)
        assert (refused.returncode, text in refused.stderr) == (code, True), refused
    assert fresh.room("a").n == 1
