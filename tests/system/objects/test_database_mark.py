"""A7: an executor serves only from the database whose mark its cluster remembers."""

import subprocess

import pytest

from system.objects.cluster import SHARDS, App, Cluster
from system.objects.test_restores import back_up, reads
from testbed.clusters.local import T
from testbed.waiting import wait_for

MISSING = "lacks this cluster's mark"
OTHER = "has another cluster's mark"


def await_refusal(cluster: Cluster, app: App, why: str) -> None:
    """Waits until `status` fails for this reason, and the application has no shard."""
    status = cluster.says(f"{app.name} is unfit: the database of objects {why}", "status")
    assert status.returncode == 1 and "shard-manager objects accept-database" in status.stdout
    wait_for("the shards to be given up", lambda: not cluster.executor(app.name)["owned"])


def accept(cluster: Cluster, store: str) -> subprocess.CompletedProcess[str]:
    return cluster.run("objects", "accept-database", "--store", store)


def empty(cluster: Cluster) -> None:
    for table in ("database_marks", "objects", "shards"):
        cluster.sql(f"DELETE FROM {table}")


def forget_marks(cluster: Cluster) -> None:
    """Makes the database one that 0.1.7 has written."""
    for table in ("database_marks", "database_marks_versions"):
        cluster.sql(f"DROP TABLE {table}")


def marks(cluster: Cluster) -> list[tuple[str, str]]:
    return cluster.sql("SELECT namespace, mark FROM database_marks")


@pytest.mark.slow
def test_a7_a_database_that_is_emptied_under_its_owner_is_not_served_from_until_it_is_restored(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("a", add=5)
    restore = back_up(fresh)

    empty(fresh)
    # The load is refused at once, so the owner need not wait for its next check.
    pending = app.send("read", "b")
    await_refusal(fresh, app, MISSING)
    app.holds(0)
    assert 200 not in (pending.getresponse().status, app.read("a").status)

    restore()
    app.holds(SHARDS)
    reads(app, "a", 5)


@pytest.mark.only("rust")  # The holder runs the same code.
def test_a7_one_command_accepts_an_empty_database(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("a", add=5)
    empty(fresh)
    fresh.sql("DELETE FROM namespaces")
    await_refusal(fresh, app, MISSING)

    assert "from now on" in accept(fresh, fresh.store).stdout
    app.holds(SHARDS)
    assert app.change("a", add=1) == 1
    assert "already" in accept(fresh, fresh.store).stdout
    assert fresh.sql("SELECT shard_count FROM namespaces") == [(SHARDS,)], "the other commands need the namespace"


@pytest.mark.slow
@pytest.mark.only("sqlite")
@pytest.mark.parametrize("differs", ["store", "namespace"])
def test_a7_a_newcomer_with_another_store_or_namespace_serves_nothing(fresh: Cluster, differs: str) -> None:
    app, store = fresh.boot(), f"sqlite:{fresh.folder}/other.db"
    app.change("a", add=1)

    newcomer = fresh.app(**{differs: store if differs == "store" else "other"})
    await_refusal(fresh, newcomer, MISSING)
    app.holds(SHARDS)
    assert app.n("a") == 1

    refused = accept(fresh, store)
    assert (refused.returncode, f"{app.name} still has shards" in refused.stderr) == (1, True)


@pytest.mark.slow
@pytest.mark.only("rust", "sqlite")
def test_a7_of_two_executors_that_start_together_on_different_databases_one_serves(fresh: Cluster) -> None:
    fresh.cluster(SHARDS)
    apps = [fresh.app(store=f"sqlite:{fresh.folder}/{name}.db") for name in "ab"]

    status = fresh.says("is unfit: the database of objects", "status").stdout
    [winner] = [it for it in apps if f"{it.name} is unfit" not in status]
    winner.holds(SHARDS)
    assert winner.change("a", add=1) == 1


@pytest.mark.slow
@pytest.mark.only("rust")
def test_a7_executors_that_start_together_on_one_database_agree_on_its_mark(fresh: Cluster) -> None:
    fresh.cluster(SHARDS)
    apps = [fresh.app() for _ in range(SHARDS)]
    wait_for("each to have a shard", lambda: all(len(it.held()) == 1 for it in apps))

    for app in apps:
        [shard] = app.held()
        assert app.change(fresh.key(int(shard)), add=1) == 1
        assert "no object is served" not in app.log.read_text()
    assert len(marks(fresh)) == 1


@pytest.mark.slow
@pytest.mark.only("rust")
def test_a7_another_clusters_objects_are_left_alone_until_they_are_accepted(fresh: Cluster) -> None:
    fresh.boot().change("a", add=5)
    fresh.stop(fresh.owner.name)
    fresh.sql("UPDATE database_marks SET mark = '11111111-1111-1111-1111-111111111111'")
    records = fresh.sql("SELECT * FROM shards ORDER BY shard")

    newcomer = fresh.app()
    await_refusal(fresh, newcomer, OTHER)
    assert fresh.sql("SELECT * FROM shards ORDER BY shard") == records

    assert accept(fresh, fresh.store).returncode == 0
    newcomer.holds(SHARDS)
    assert newcomer.n("a") == 5


@pytest.mark.only("rust")
def test_a7_stored_objects_without_a_mark_get_the_clusters(fresh: Cluster) -> None:
    fresh.boot().change("a", add=5)
    before = marks(fresh)
    forget_marks(fresh)

    fresh.add_spare()
    assert fresh.move().n("a") == 5
    assert marks(fresh) == before


@pytest.mark.slow
@pytest.mark.only("rust", "postgres")
def test_a7_a_login_that_may_not_create_the_table_of_marks_serves_and_names_the_cure(fresh: Cluster) -> None:
    fresh.boot().change("a", add=5)
    fresh.kill_with_children(fresh.owner)
    fresh.use_limited_login()
    forget_marks(fresh)

    app = fresh.boot()
    reads(app, "a", 5)
    assert "shard-manager objects schema" in app.log.read_text()


@pytest.mark.slow
@pytest.mark.only("rust")
def test_a7_an_owner_that_knows_the_mark_acquires_its_shards_again_without_a_manager(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("a", add=1)
    restore = back_up(fresh)
    app.change("a", add=1)

    fresh.processes["manager"].kill()
    restore()
    assert app.n("b") == 0
    reads(app, "a", 1)


@pytest.mark.slow
@pytest.mark.only("rust", "sqlite")
def test_a7_a_running_executor_writes_the_mark_back_to_a_manager_that_has_lost_its_store(fresh: Cluster) -> None:
    app = fresh.boot(lease=T)
    app.change("a", add=1)
    before = marks(fresh)

    fresh.processes["manager"].kill()
    empty(fresh)
    fresh.cluster(SHARDS, f"listen.grpc={fresh.manager_grpc}", lease=T)
    await_refusal(fresh, app, MISSING)

    # The command stores the manager's mark, once that has one.
    wait_for("the command to find a mark", lambda: "from now on" in accept(fresh, fresh.store).stdout, 0.1)
    assert marks(fresh) == before
