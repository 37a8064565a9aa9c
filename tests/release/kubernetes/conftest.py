"""Images for the whole run, and a namespace with an empty database for each class of scenarios."""

import os
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from release.kubernetes import stores
from release.kubernetes.cluster import shell, step
from testbed.paths import VERSION


@pytest.fixture(scope="session", autouse=True)
def leasehold_image() -> None:
    if os.environ.get("KUBECONFIG") != "/run/node/kubeconfig":
        pytest.exit("these tests delete and freeze pods, so they run only by `make trial NAME=kubernetes`", returncode=69)
    os.environ.update(PASSWORD=secrets.token_hex(), PATH=f"{Path('bin').resolve()}:{os.environ['PATH']}")
    shell(f'buildah pull "docker-archive:$(echo target/dist/leasehold_{VERSION}_*.tar)"')
    step("docker tag")


@pytest.fixture(scope="session")
def python_image() -> None:
    os.environ["BUILDAH_LAYERS"] = "true"  # Later builds reuse layers, as Docker's do.
    base = Path(__file__).with_name("python.Containerfile")
    shell('buildah build --layers=false --file="$FILE" --tag=python:3.11-slim "$TOOLS/python"', FILE=base)


@pytest.fixture(scope="session")
def example_image(python_image: None) -> None:
    step("docker build")


@pytest.fixture(scope="class", autouse=True)
def database(request: pytest.FixtureRequest) -> Iterator[int]:
    """Switches to a new namespace, and yields the process id of its PostgreSQL."""
    namespace = request.node.name.lower().replace("_", "-")[:50].rstrip("-")
    shell(f"kubectl create namespace {namespace}; kubectl config set-context --current --namespace={namespace}")
    shell(f"kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted")
    with stores.postgres() as pid:
        yield pid
        shell(f"kubectl get pods,events --output=wide > logs/{namespace}.txt")
        shell(f"find /var/log/pods -maxdepth 1 -name '{namespace}_*' -exec cp -r -t logs {{}} +")
        # Pods that go with their owners would get their whole grace period.
        for kinds in ("deployments", "replicasets,statefulsets", "pods"):
            shell(f"kubectl delete {kinds} --all --cascade=orphan --now")
