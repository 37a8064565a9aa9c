"""Every test runs for each language on each store, unless it is marked `only`."""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from system.objects.cluster import Cluster
from system.objects.front import Front
from testbed.paths import BIN, LANGUAGES
from testbed.stores.postgres import postgres_server

STORES = ("postgres", "sqlite")
LOG_TAIL = 15

NewCluster = Callable[[str, str], Cluster]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    only = {name for mark in metafunc.definition.iter_markers("only") for name in mark.args}
    assert only <= {*LANGUAGES, *STORES}
    for name, choices in (("language", LANGUAGES), ("store", STORES)):
        if name in metafunc.fixturenames:
            metafunc.parametrize(name, [it for it in choices if it in only] or choices)


@pytest.fixture
def testkit_binary(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the programs that a test starts find the holder for their testkit."""
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))


@pytest.fixture(scope="package")
def new_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewCluster]:
    # Processes are killed, the machine is not.
    with postgres_server("fsync=off") as server:
        # The folder's name is short because sockets are made in it.
        yield lambda language, store: Cluster(
            tmp_path_factory.mktemp("w"), language, server if store == "postgres" else None
        )


@pytest.fixture
def fresh(new_cluster: NewCluster, language: str, store: str) -> Iterator[Cluster]:
    """An empty database. The test starts the processes."""
    with new_cluster(language, store) as cluster:
        yield cluster
        cluster.print_logs(LOG_TAIL)


@pytest.fixture(scope="package")
def running(new_cluster: NewCluster) -> Iterator[dict[tuple[str, str], Cluster]]:
    """The shared clusters between tests. They end before the server of `new_cluster`."""
    clusters: dict[tuple[str, str], Cluster] = {}
    yield clusters
    for cluster in clusters.values():
        cluster.end()


@pytest.fixture
def shared(
    request: pytest.FixtureRequest,
    running: dict[tuple[str, str], Cluster],
    new_cluster: NewCluster,
    language: str,
    store: str,
) -> Iterator[Cluster]:
    """A cluster with an owner and a spare. The next test gets it too, unless this one fails."""
    cluster = running.pop((language, store), None) or new_cluster(language, store)
    failures = request.session.testsfailed
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.end)
        stack.callback(cluster.print_logs, LOG_TAIL)
        if not cluster.manager_grpc:
            cluster.boot()
            cluster.add_spare()
        yield cluster
        cluster.followers.close()
        if request.session.testsfailed == failures:
            running[language, store] = cluster
            stack.pop_all()


@pytest.fixture
def front(fresh: Cluster) -> Iterator[Front]:
    """Starts an owner and a spare in `fresh`. The spare reaches the owner through what this returns."""
    with Front() as front:
        front.target = fresh.boot(advertise=front.address).address
        fresh.add_spare()
        yield front
