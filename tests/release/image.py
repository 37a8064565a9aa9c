"""`make test-image`: the image does the README's job under Compose, and runs as the chart's pods."""

import contextlib
import json
import os
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from containers import DEBIAN, podman, remove_containers, start_podman
from pods import IMAGE, ExamplePod, Namespace, start_all
from support import ROOT, VERSION, Failed, artifact, blocks, eventually, expect, main, refused, run, run_block, say

EMULATORS = {"amd64": "/usr/bin/qemu-x86_64-static", "arm64": "/usr/bin/qemu-aarch64-static"}


def check_contents(arch):
    say(f"{arch}: not root, no shell, both binaries start")
    podman("load", f"--input={artifact('tar', arch)}")
    [image] = json.loads(podman("image", "inspect", IMAGE))
    expect((image["Architecture"], image["User"]) == (arch, "999:999"), f"wrong architecture or user: {image}")
    programs = sorted(path.name for path in Path(podman("image", "mount", IMAGE).strip()).glob("**/*bin/*"))
    podman("image", "unmount", IMAGE)
    expect(programs == ["shard-executor", "shard-manager"], f"programs in the image: {programs}")
    emulator = (f"--volume={EMULATORS[arch]}:/qemu:ro", "--entrypoint=/qemu")
    for program in programs:
        printed = podman("run", "--rm", "--network=none", *emulator, image["Id"], f"/usr/bin/{program}", "--version")
        expect(VERSION in printed, f"{program} --version printed {printed!r}")


def owner(explanation):
    """The executor and the epoch that `explain` names."""
    found = re.search(r"owned by (\S+) .*epoch (\d+)", explanation)
    expect(found, f"no owner in: {explanation}")
    return found[1], int(found[2])


def import_etcd(check):
    """An etcd image from Debian's binaries, so that nothing is pulled."""
    programs = ("/usr/bin/etcd", "/usr/bin/etcdctl")
    libraries = re.findall(r"(/\S+) \(0x", run("chroot", DEBIAN, "ldd", programs[0]))
    files = [file.lstrip("/") for file in (*programs, *libraries)]
    run("sh", "-c", 'chroot "$@" > "$0"', check.folder / "etcd.tar", DEBIAN, "tar", "--create", "--dereference", *files)
    podman("import", "--change=ENV=PATH=/usr/bin", check.folder / "etcd.tar", "localhost/etcd")
    return "localhost/etcd"


def check_compose(check):
    say("Compose, as docs/installation.md says")
    socket = f"unix://{check.folder}/podman.sock"
    check.start("podman", "system", "service", "--time=0", socket)
    os.environ.update(DOCKER_HOST=socket, COMPOSE_FILE=f"{ROOT}/deploy/compose/compose.yaml", ETCD_IMAGE=import_etcd(check))

    def shell(script):
        return run("bash", "-ec", script.replace("docker compose", "docker-compose"), cwd=check.folder)

    eventually(lambda: shell("docker compose ps"))
    [start] = [block for block in blocks("docs/installation.md") if "docker compose up" in block[1]]
    run_block(shell, *start)

    say("a caller without a token is refused; the counter survives its owner")
    increment = "curl -sS --fail-with-body -X POST --cacert ca.pem https://localhost:7492/v1/agents/counter/hello/increment"
    refused("BAD_CALLER_TOKEN", lambda: shell(increment))
    explain = "docker compose exec -T manager-1 shard-manager explain counter/hello"
    old, old_epoch = owner(shell(explain))
    shell(f"docker compose kill {old}")
    answer = shell(increment + ' -H "Authorization: Bearer $(cat caller.token)"')
    new, new_epoch = owner(shell(explain))
    expect(answer == '{"value":2}\n' and new_epoch > old_epoch, f"{new} at epoch {new_epoch} answered {answer}")
    say(f"{old} at epoch {old_epoch} -> {new} at epoch {new_epoch}")
    remove_containers()


def manager(*arguments, pod="leasehold-manager-0"):
    return podman("exec", pod, "shard-manager", *arguments)


def counter(method):
    invoke = ("shard-executor", "invoke", "--gateway=leasehold-gateway:7490", "counter/hello", method)
    return json.loads(podman("exec", "leasehold-gateway-0", *invoke))["value"]


def check_settings(check):
    namespace = Namespace(check, "settings")
    namespace.create_password()
    for values in sorted((ROOT / "deploy/helm").glob("values-*.yaml")):
        say(f"{values.name}: the binaries accept the pods' settings")
        for name, pod in namespace.install(values.name).items():
            if name.endswith("-0"):
                pod.check_config()


def check_sqlite(check):
    say("values.yaml: the pods become ready, and a stop hands the shards over")
    pods = Namespace(check, "sqlite").install("values.yaml")
    start_all(pods.values())
    eventually(lambda: manager("status"))
    counter("increment")
    old, _ = eventually(lambda: owner(manager("explain", "counter/hello")))
    expect(pods[old].stop() == 0, f"{old} did not stop cleanly")
    expect(old not in manager("shards"), f"{old} still has shards after its stop")
    podman("start", old)
    eventually(lambda: expect(old in manager("shards"), f"{old} got no shards after its restart"))
    expect(counter("get") == 1, "the counter lost its value")
    remove_containers()


def leader_of(managers):
    leaders = []
    for pod in managers:
        with contextlib.suppress(Failed):
            pod.get("/leaderz", scheme="HTTPS")
            leaders.append(pod)
    expect(len(leaders) == 1, f"the leaders are {[pod.name for pod in leaders]}")
    return leaders[0]


def balanced_shards():
    """Every shard's owner and epoch, once nothing moves."""
    status = manager("status")
    expect(re.search(r"^restart +yes", status, re.M), status)
    return manager("shards")


def check_standbys(check):
    say("values-postgres.yaml: one manager serves")
    namespace = Namespace(check, "standbys")
    namespace.start_postgres()
    single = namespace.install("values-postgres.yaml")
    start_all(single.values())
    shards = eventually(balanced_shards)
    counter("increment")

    def expect_no_change(asked, value):
        expect(eventually(lambda: manager("shards", pod=asked.name)) == shards, "a shard has another owner or epoch")
        expect(counter("increment") == value, "the counter lost its value")

    say("values-postgres-ha.yaml: the upgrade to standbys ends, and moves no shard")
    managers = [pod for name, pod in namespace.install("values-postgres-ha.yaml").items() if "manager" in name]
    # A StatefulSet adds the new pods, and replaces the old one only when they are ready.
    start_all(managers[1:])
    single["leasehold-manager-0"].delete()
    start_all(managers[:1])
    leader = eventually(lambda: leader_of(managers))
    expect_no_change(leader, 2)

    say(f"{leader.name} is killed, and a standby takes over")
    podman("kill", leader.name)
    podman("rm", "--force", leader.name)
    managers.remove(leader)
    expect_no_change(eventually(lambda: leader_of(managers)), 3)

    say("the rollback to one manager moves no shard either")
    for pod in managers:
        pod.delete()
    start_all([single["leasehold-manager-0"]])
    expect_no_change(single["leasehold-manager-0"], 4)
    remove_containers()


@contextlib.contextmanager
def visitors(namespace, gateway):
    """Calls the example through a gateway until the block ends. Every call must succeed."""
    authority, token = gateway.volume("tls") / "ca.crt", namespace.secrets["leasehold-tokens"]["caller"].decode()
    ended, served_by = threading.Event(), []

    def call():
        while not ended.is_set():
            answers = run(
                "curl", "-sS", "--fail-with-body", "--fail-early", "--rate", "20/s", "-w", "\\n", "--cacert", authority,
                "--resolve", f"leasehold-gateway:7491:{gateway.address}", "-H", f"Authorization: Bearer {token}",
                "https://leasehold-gateway:7491/visits/visitor-[1-40]",
            )  # fmt: skip
            served_by.extend(json.loads(answer)["pod"] for answer in answers.splitlines())

    with ThreadPoolExecutor() as pool:
        calls = pool.submit(call)
        try:
            yield served_by
        finally:
            ended.set()
        calls.result()


def check_probes_wait(new, frozen):
    say("a new pod is live but not ready while shards are due to move to it")
    # The frozen pod cannot release its part until its lease ends.
    podman("pause", frozen.name)
    new.start()
    eventually(lambda: new.probe(["startupProbe", "livenessProbe"]))
    eventually(lambda: expect("releasing" in manager("shards"), "no shard is on its way"))
    refused("503", lambda: new.probe(["readinessProbe"]))
    podman("unpause", frozen.name)
    eventually(new.probe)


def check_service(check):
    say("values-service.yaml: the example's pods join, and all become ready at their first start")
    namespace = Namespace(check, "service")
    namespace.start_postgres()
    chart = namespace.install("values-service.yaml")
    example = (ROOT / "deploy/kubernetes/example/visits.yaml").read_text()
    old = list(namespace.apply(example, ExamplePod).values())
    new = [ExamplePod(namespace, f"visits-new-{index}", pod.spec) for index, pod in enumerate(old)]
    start_all([*chart.values(), *old])
    check_probes_wait(new[0], old[0])

    say("no call fails while the example rolls out, and then the managers")
    with visitors(namespace, chart["leasehold-gateway-0"]) as served_by:
        for index, pod in enumerate(old):
            pod.delete()
            start_all(new[index + 1 : index + 2])
        for name, pod in reversed(namespace.install("values-service.yaml").items()):
            if "manager" in name:
                chart[name].delete()
                start_all([pod])
    names = {pod.name for pod in new}
    expect(set(served_by[-40:]) == names, f"the last calls were served by {set(served_by[-40:])}, not {names}")
    eventually(lambda: manager("status"))
    say(f"{len(served_by)} calls")
    remove_containers()


def check_witnesses(check):
    say("values-service-ha.yaml: no call fails while the database is frozen and a manager's pod is replaced")
    namespace = Namespace(check, "witnesses")
    namespace.start_postgres()
    chart = namespace.install("values-service-ha.yaml")
    example = namespace.apply((ROOT / "deploy/kubernetes/example/visits.yaml").read_text(), ExamplePod)
    start_all([*chart.values(), *example.values()])
    shards, replaced = eventually(balanced_shards), chart["leasehold-manager-1"]

    def extends_leases():
        refused("riding through", lambda: manager("status", f"--manager={replaced.address}:7470"))

    with visitors(namespace, chart["leasehold-gateway-0"]):
        podman("pause", "postgres")
        eventually(extends_leases)
        # It keeps its address, as its Service would.
        replaced.delete()
        replaced.start()
        eventually(lambda: replaced.probe(["startupProbe", "livenessProbe"]))
        eventually(extends_leases)
        podman("unpause", "postgres")
        expect(eventually(balanced_shards) == shards, "a shard has another owner or epoch")
    remove_containers()


def check_image(check):
    start_podman(check)
    for arch in sys.argv[1:]:
        check_contents(arch)
    podman("load", f"--input={artifact('tar')}")
    check_compose(check)
    check_settings(check)
    check_sqlite(check)
    check_standbys(check)
    check_service(check)
    check_witnesses(check)


main(check_image)
