"""What an operator does and sees: the manual's commands, kubectl and shard-manager."""

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from testbed.checks import expect, refused
from testbed.commands import run
from testbed.pages import block
from testbed.waiting import eventually

MANUAL = "docs/deploy/kubernetes.md"
HOST_NAME = re.compile(r"(?:visits|leasehold-executor)-[\w-]+")
# The shipped requests fill two cores, which leaves no room for a rollout's extra pod.
SMALL_REQUESTS = "resources: {requests: {cpu: 50m}}"


def shell(script: str, **variables: object) -> str:
    settings = [f"{name}={value}" for name, value in variables.items()]
    return run("env", *settings, "bash", "-euo", "pipefail", "-c", script, cwd=Path.cwd())


def step(words: str, **variables: object) -> str:
    """Runs the manual's code block that has these words."""
    return shell(block(MANUAL, words).removeprefix("$ "), **variables)


def create(version: str, kind: str, metadata: dict[str, Any], **fields: object) -> None:
    manifest = {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}
    run("kubectl", "create", "--filename=-", stdin=json.dumps(manifest))


def items(kinds: str) -> list[dict[str, Any]]:
    return json.loads(run("kubectl", "get", kinds, "--output=json"))["items"]


@dataclass(frozen=True)
class Pod:
    name: str
    image: str
    address: str | None
    started: bool
    ready: bool
    stopping: bool
    restarts: int


def pods(prefix: str = "") -> list[Pod]:
    return [_pod(item) for item in items("pods") if item["metadata"]["name"].startswith(prefix)]


def _pod(item: dict[str, Any]) -> Pod:
    [status] = item["status"].get("containerStatuses", [{}])
    return Pod(
        name=item["metadata"]["name"],
        image=item["spec"]["containers"][0]["image"].rpartition("/")[2],
        address=item["status"].get("podIP"),
        started=status.get("started", False),
        ready=status.get("ready", False),
        stopping="deletionTimestamp" in item["metadata"],
        restarts=status.get("restartCount", 0),
    )


def names(prefix: str = "") -> set[str]:
    return {pod.name for pod in pods(prefix)}


def delete_pods(arguments: str) -> None:
    """Waits until they have gone. kubectl itself can wait for ever if a StatefulSet makes a pod of the same name."""
    shell(f"kubectl delete pods --wait=false {arguments}")
    eventually(lambda: expect(not any(pod.stopping for pod in pods()), "pods are stopping"))


def scale(replicas: int) -> None:
    step("kubectl scale", REPLICAS=replicas)


def started_pod(besides: set[str]) -> Pod:
    """The example's new pod, which must have passed its startup probe."""
    new = [pod for pod in pods("visits") if pod.name not in besides and pod.started]
    expect(len(new) == 1, f"the new pods that have started are {new}")
    return new[0]


def expect_not_ready(pod: Pod) -> None:
    refused("503", lambda: shell(f"curl -fsS http://{pod.address}:8080/readyz"))


def manager(*arguments: str) -> str:
    return run("kubectl", "exec", "leasehold-manager-0", "--", "shard-manager", *arguments)


def shards() -> str:
    """Every shard's owner and epoch."""
    return eventually(lambda: manager("shards"))


def owners() -> set[str]:
    return set(HOST_NAME.findall(shards()))


def await_pods() -> None:
    """Waits until rollouts have ended and old pods have gone. No container may have restarted."""
    run("kubectl", "rollout", "status", "deployments,statefulsets")

    def all_ready() -> None:
        found = pods()
        assert not [pod for pod in found if pod.restarts], f"a container has restarted: {found}"
        expect(all(pod.ready and not pod.stopping for pod in found), f"pods start or stop: {found}")

    eventually(all_ready)


def settle() -> None:
    """Also waits until no shard moves and `status` reports no problem, such as a pod that did not stop cleanly."""
    await_pods()

    def is_settled() -> None:
        status = step("shard-manager status")
        [verdict] = re.findall(r"^restart +(.*)", status, re.MULTILINE)
        # After scaling down, the leader expects the missing pods back.
        for gone in set(HOST_NAME.findall(verdict)) - names():
            step("shard-manager forget", POD=gone)
        expect(verdict == "yes", status)

    eventually(is_settled)
