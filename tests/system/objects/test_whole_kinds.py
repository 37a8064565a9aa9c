"""All objects of a kind are listed, and migrated (J11)."""

import json
import signal
from typing import Any

import pytest

from system.objects.cluster import SHARDS, Cluster
from system.objects.test_operators import FAILED, TRY_AGAIN, begin, objects, report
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
