"""The other values files and the plain manifests, each in a namespace of its own."""

from pathlib import Path

import pytest

from release.kubernetes import processes, stores
from release.kubernetes.callers import Gateway, calls
from release.kubernetes.cluster import (
    SMALL_REQUESTS,
    await_pods,
    delete_pods,
    expect_not_ready,
    names,
    owners,
    pods,
    scale,
    settle,
    shards,
    shell,
    started_pod,
    step,
)
from testbed.checks import expect
from testbed.waiting import eventually


@pytest.fixture(autouse=True)
def password(database: int) -> None:
    shell('kubectl create secret generic leasehold-postgres --from-literal=password="$PASSWORD"')


def deploy(values: str) -> None:
    roles = ("manager", "executor", "gateway")
    Path("small.yaml").write_text("".join(f"{role}: {{{SMALL_REQUESTS}}}\n" for role in roles))
    options = f"--values deploy/helm/{values} --values small.yaml --set image.repository=$REGISTRY/leasehold"
    shell(f"helm upgrade --install leasehold deploy/helm {options}")


def increment() -> int:
    return Gateway().call("/v1/agents/counter/hello/increment", "POST")["value"]


def leader() -> str:
    ask = "curl -sSk --max-time 5 -o /dev/null -w '%{http_code}' https://$ADDRESS:7471/leaderz"
    leaders = [pod.name for pod in pods("leasehold-manager") if shell(ask, ADDRESS=pod.address) == "200"]
    expect(len(leaders) == 1, f"the leaders are {leaders}")
    return leaders[0]


def test_sqlite_volumes_outlast_their_pods() -> None:
    stores.add_volume("first")
    stores.add_volume("second")
    deploy("values.yaml")
    settle()
    assert increment() == 1
    delete_pods("--selector=app.kubernetes.io/component=executor")
    settle()
    before = shards()
    delete_pods("leasehold-manager-0")
    settle()
    assert shards() == before
    assert owners() == names("leasehold-executor")
    assert increment() == 2


def test_standbys_are_added_take_over_and_are_removed_without_a_move() -> None:
    deploy("values-postgres.yaml")
    settle()
    before = shards()
    assert increment() == 1

    deploy("values-postgres-ha.yaml")
    settle()
    assert (len(pods("leasehold-manager")), shards(), increment()) == (3, before, 2)

    old = eventually(leader)
    with processes.frozen(*processes.of_pod(old)):  # It is killed before it can resign.
        delete_pods(f"{old} --now")
    await_pods()  # `status` goes on reporting the killed manager's address.
    assert (shards(), increment()) == (before, 3)

    shell("helm rollback leasehold")
    settle()
    assert (len(pods("leasehold-manager")), shards(), increment()) == (1, before, 4)


def test_managers_on_etcd_serve() -> None:
    with stores.etcd():
        deploy("values-etcd.yaml")
        settle()
        assert increment() == 1


@pytest.mark.usefixtures("example_image")
def test_new_pod_is_not_ready_while_shards_are_due_to_move_to_it() -> None:
    """Without witnesses, a frozen pod keeps its lease for long enough."""
    deploy("values-service.yaml")
    step("my-service/visits.yaml")
    settle()
    old = names("visits")
    with processes.frozen(*processes.of_pod(min(old))):
        scale(4)
        new = eventually(lambda: started_pod(besides=old))
        eventually(lambda: expect("releasing" in shards(), "no shard is on its way"))
        expect_not_ready(new)
    with calls():
        settle()
    assert owners() == old | {new.name}


@pytest.mark.usefixtures("example_image")
def test_plain_manifests_serve_the_example() -> None:
    step("shard-manager tls ca")
    step("my-service/visits.yaml")
    settle()
    assert Gateway().call("/visits/alice")["visits"] == 1
