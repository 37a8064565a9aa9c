"""The README's service under `up`, built and deployed from the files and commands of docs/deploy/units.md."""

import os
import re
import secrets
import shutil
from pathlib import Path

import pytest

from release.kubernetes import processes
from release.kubernetes.callers import Units, calls
from release.kubernetes.cluster import await_pods, names, pods, shell
from testbed.checks import expect, refused
from testbed.pages import block
from testbed.paths import ROOT
from testbed.processes import children
from testbed.waiting import eventually

PAGE = "docs/deploy/units.md"
PROJECT = Path("units")
# A gateway repeats a broken GET, which would hide a failure. The pid is the same in every pod.
FOR_CALLERS = {"@app.get(": "@app.post(", '"pid": os.getpid()': '"pod": os.uname().nodename'}


def build(tag: str, changes: dict[str, str] | None = None) -> str:
    """Pushes a release of the README's program, and returns its image."""
    program, image = block("README.md", "leasehold.join("), f"{os.environ['REGISTRY']}/units:{tag}"
    for old, new in (FOR_CALLERS | (changes or {})).items():
        assert old in program
        program = program.replace(old, new)
    (PROJECT / "visits.py").write_text(program)
    [command] = re.findall(r"`(docker build .*?)`", (ROOT / PAGE).read_text())
    shell(f"cd {PROJECT}; {command}; docker tag visits {image}; docker push {image}")
    return image


def database_url() -> str:
    return f"postgres://leasehold:{os.environ['PASSWORD']}@postgres/leasehold"


def manager(*arguments: str) -> str:
    [pod, *_] = [pod for pod in pods() if pod.ready and not pod.stopping]
    return shell(f"kubectl exec {pod.name} -- shard-manager {' '.join(arguments)}")


def expect_pods_to_own_the_shards() -> None:
    """A listed unit is dialled by its pod's name, and any other by its IP address."""
    owners = set(re.findall(r"(\S+?)(?:\.visits-peers)?:7472", manager("shards")))
    found = pods()
    expect(owners in ({pod.address for pod in found}, {pod.name for pod in found}), f"{owners} are not {found}")


def settle() -> None:
    await_pods()
    eventually(expect_pods_to_own_the_shards)
    eventually(lambda: manager("status"))


@pytest.fixture(scope="module")
def releases(python_image: None) -> dict[str, str]:
    shutil.copytree(ROOT / "deploy/up", PROJECT)
    shell(f"cp target/dist/leasehold-*.whl {PROJECT}")
    images = {
        "first": build("1"),
        "second": build("2", {'{"visits"': '{"version": 2, "visits"'}),
        "deaf": build("deaf", {'host=os.environ["HOST"]': 'host="127.0.0.1"'}),
    }
    shell(f"sed -i 's|registry.example/visits:1|{images['first']}|' {PROJECT}/*.yaml")
    return images


@pytest.fixture(scope="class")
def deployment(releases: dict[str, str], database: int) -> None:
    shell(f"cd {PROJECT}\n{block(PAGE, 'kubectl apply')}", DATABASE_URL=database_url())
    settle()


@pytest.mark.usefixtures("deployment")
class TestDeployment:
    def test_u5_rollout_fails_no_call(self, releases: dict[str, str]) -> None:
        old, units = names(), Units()
        with calls(service=units) as visitors:
            shell(f"kubectl set image deployment/visits visits={releases['second']}")
            settle()
        assert len(names() - old) == 3
        assert not {visitor.pod for visitor in visitors} & old
        for visitor in visitors:
            answer = units.call(visitor.key)
            assert (answer["version"], answer["visits"]) == (2, len(visitor.answered_at) + 1)

    def test_u4_release_that_no_probe_reaches_halts_the_rollout(self, releases: dict[str, str]) -> None:
        old, before = names(), manager("shards")

        def says_why() -> None:
            new = [pod.address for pod in pods() if pod.name not in old and pod.address]
            expect(new, "no new pod has an address")
            refused("loopback", lambda: shell(f"curl -sS --fail-with-body http://{new[0]}:8080/readyz"))

        with calls(service=Units()):
            shell(f"kubectl set image deployment/visits visits={releases['deaf']}")
            eventually(says_why)
            shell("kubectl rollout undo deployment/visits")
            settle()
        assert names() == old
        assert manager("shards") == before


@pytest.fixture(scope="class")
def stateful_set(releases: dict[str, str], database: int) -> None:
    values = f"--from-literal=DATABASE_URL={database_url()} --from-literal=LEASEHOLD_SECRET={secrets.token_hex()}"
    shell(f"kubectl create secret generic visits {values}; kubectl apply --filename {PROJECT}/statefulset.yaml")
    settle()


@pytest.mark.usefixtures("stateful_set")
class TestStatefulSet:
    def test_u6_rollout_of_listed_units_fails_no_call(self, releases: dict[str, str]) -> None:
        with calls(service=Units()):
            shell(f"kubectl set image statefulset/visits visits={releases['second']}")
            settle()
        assert {pod.image for pod in pods()} == {"units:2"}

    def test_u6_units_ride_through_a_frozen_database(self, database: int) -> None:
        before = manager("shards")
        with processes.frozen(database), processes.frozen(*children(database)):
            eventually(lambda: refused("riding through", lambda: manager("status")))
            assert all(pod.ready for pod in pods())
        settle()
        assert manager("shards") == before
