"""A user's service, installed and operated by the commands of docs/deploy/kubernetes.md."""

import json
import re
from pathlib import Path

import pytest

from release.kubernetes import processes
from release.kubernetes.callers import Gateway, await_answers, calls
from release.kubernetes.cluster import (
    MANUAL,
    SMALL_REQUESTS,
    delete_pods,
    expect_not_ready,
    items,
    manager,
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
from release.kubernetes.stores import serving
from testbed.checks import expect, refused
from testbed.pages import block
from testbed.paths import ROOT, VERSION
from testbed.processes import children
from testbed.waiting import eventually

FAILOVER_S = 12
# Far below the example's grace period, after which the kubelet would kill the pod.
STOP_S = 20


def roll_out(tag: str, old: str, new: str) -> None:
    """Builds a version of the example with one change, and starts its rollout."""
    source = (ROOT / "deploy/kubernetes/example/visits.py").read_text()
    assert old in source
    Path("my-service/visits.py").write_text(source.replace(old, new))
    shell(f'docker build --tag "$REGISTRY/visits:{tag}" my-service; docker push "$REGISTRY/visits:{tag}"')
    step("kubectl set image", TAG=tag)


@pytest.fixture(scope="class")
def installed(example_image: None, database: int) -> None:
    shell(rf"sed -i -E '/^(manager|gateway):/a\  {SMALL_REQUESTS}' my-values.yaml")
    step("helm install")
    step("my-service/visits.yaml")
    settle()


@pytest.mark.usefixtures("installed")
class TestService:
    """Each scenario starts and ends with three settled pods."""

    def test_first_call_is_answered_through_a_forwarded_port(self) -> None:
        step("> caller.token")
        [forward] = re.findall(r"`(kubectl port-forward .*?)`", (ROOT / MANUAL).read_text())
        with serving("port-forward", *forward.split()):
            answer = json.loads(eventually(lambda: step("$ curl")))
        assert answer["visits"] == 1
        assert answer["pod"] in names("visits")

    def test_rollout_fails_no_call(self) -> None:
        old = names("visits")
        with calls() as visitors:
            roll_out("2", '"pod": pod', '"pod": pod, "version": 2')
            settle()
        assert not {visitor.pod for visitor in visitors} & old
        assert owners() == names("visits")
        assert Gateway().call("/visits/bob")["version"] == 2

    def test_unreachable_version_gets_no_shard_and_is_rolled_back(self) -> None:
        old, before = names("visits"), shards()
        with calls():
            # It answers the kubelet's probes, but gives the gateways another port.
            roll_out("unreachable", 'f"{ip}:{PORT}"', 'f"{ip}:{PORT + 1}"')
            new = eventually(lambda: started_pod(besides=old))
            eventually(lambda: refused(f"{new.address}:8081", lambda: step("shard-manager status")))
            expect_not_ready(new)
            step("kubectl rollout undo")
            settle()
        assert names("visits") == old
        assert shards() == before

    def test_scaling_fails_no_call(self) -> None:
        with calls():
            for replicas in (5, 2, 3):
                scale(replicas)
                settle()
                assert len(owners()) == replicas

    def test_pod_stopped_while_python_imports_ends_without_joining(self) -> None:
        old, before, running = names("visits"), shards(), processes.with_argument("/app/visits.py")

        def new_process() -> int:
            new = processes.with_argument("/app/visits.py") - running
            expect(new, "no new process")
            return min(new)

        with calls():
            scale(4)
            pid = eventually(new_process, pause=0.01)
            with processes.frozen(pid):
                assert not processes.handles_sigterm(pid), "it was frozen too late"
                signalled = rf'{processes.container_of(pid)}\" with signal terminated'
                scale(3)
                eventually(lambda: expect(signalled in Path("logs/containerd.log").read_text(), "no SIGTERM was sent"))
            eventually(lambda: expect(names("visits") == old, f"it runs on:\n{manager('executors')}"), STOP_S)
        assert shards() == before

    @pytest.mark.parametrize("state", ["running", "frozen"])
    def test_force_deleted_pod_costs_only_its_own_shards_12_s_at_most(self, state: str) -> None:
        """A running pod hands shards over until it is killed. A frozen one takes all of them with it."""
        victim = Gateway().call("/visits/visitor-0")["pod"]
        with calls(may_fail_at=victim) as visitors:
            others = [visitor for visitor in visitors if visitor.pod != victim]
            with processes.frozen(*(processes.of_pod(victim) if state == "frozen" else ())):
                shell(f"kubectl delete pod {victim} --force --grace-period=0")
                eventually(lambda: expect(all(it.pod != victim for it in visitors), "some keys have not moved"))
                settle()
        assert max(visitor.longest_gap_s() for visitor in visitors) <= FAILOVER_S
        assert max(visitor.longest_gap_s() for visitor in others) <= FAILOVER_S / 3
        assert owners() == names("visits")

    def test_frozen_database_and_a_replaced_witness_fail_no_call(self, database: int) -> None:
        before = shards()

        def extends_leases() -> None:
            refused("riding through", lambda: manager("status", "--manager=leasehold-manager-1:7470"))

        with calls() as visitors:
            with processes.frozen(database), processes.frozen(*children(database)):
                eventually(extends_leases)
                delete_pods("leasehold-manager-1")
                eventually(extends_leases)
                await_answers(visitors)
            settle()
        assert shards() == before

    def test_helm_upgrade_fails_no_call_and_moves_no_shard(self) -> None:
        before = shards()
        shell(f'buildah push localhost/leasehold:{VERSION} "$REGISTRY/leasehold:20261228"')
        with calls():
            step("manager.image.tag", OLD=VERSION, NEW=20261228)
            settle()
        assert {pod.image for pod in pods("leasehold")} == {"leasehold:20261228"}
        assert shards() == before

    def test_values_of_the_manual_reach_the_gateways_and_fail_no_call(self) -> None:
        Path("keyless.yaml").write_text(block(MANUAL, "route.keyless"))
        Path("labels.yaml").write_text(block(MANUAL, "podLabels"))
        with calls():
            shell("helm upgrade leasehold deploy/helm --reuse-values --values keyless.yaml --values labels.yaml")
            settle()
        assert "/visits/{name}" in Gateway().call("/openapi.json")["paths"]
        assert "leasehold_" in Gateway().call("/metrics", port=7493)
        labelled = [pod["metadata"] for pod in items("pods") if pod["metadata"]["labels"].get("team") == "shop"]
        assert [pod["annotations"]["example.com/owner"] for pod in labelled] == ["shop", "shop"]
