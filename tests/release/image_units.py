"""Part of `make trial NAME=image`: the Dockerfile and the Compose file of docs/deploy/units.md, by that page's commands."""

import itertools
import re
import shutil
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from release.containers import DEBIAN, compose_shell, podman, start_podman
from release.support import WHEELS, main, run_sample, wheel
from testbed.calls import call, passes
from testbed.checks import expect, say
from testbed.commands import run
from testbed.pages import block
from testbed.paths import ROOT
from testbed.waiting import eventually, wait_for

PAGE = "docs/deploy/units.md"
BALANCER = "127.0.0.1:8080"
KEYS = [f"visitor-{number}" for number in range(30)]
PAUSE_S = 0.02


def build_stand_ins(check, project):
    say("images in place of python, postgres and haproxy")
    context = shutil.copytree(ROOT / "tests/release/stand-ins", check.folder / "stand-ins")
    shutil.copytree(WHEELS, context / "wheels")
    libraries = re.findall(r"=> /(?:usr/)?(\S+)", run("ldd", "/usr/sbin/haproxy"))
    files = [f"usr/{file}" for file in ("sbin/haproxy", *libraries)]
    run("tar", "--create", "--dereference", f"--file={context}/haproxy.tar", "--directory=/", *files)
    run("bash", "-ec", 'set -o pipefail; tar --create --directory="$0" . | podman import - localhost/debian', DEBIAN)
    named = (project / "Dockerfile").read_text() + (project / "compose.yaml").read_text()
    for image, name in re.findall(r"(?:FROM|image:) ((\w+):\S+)", named):
        podman("build", "--pull=never", f"--target={name}", f"--tag=docker.io/library/{image}", context)


class Visitors:
    """They call the balancer and never retry. Each answer must be one above the key's last."""

    def __init__(self):
        self.counts, self.seconds = dict.fromkeys(KEYS, 0), []

    def visit(self, key):
        began = time.monotonic()
        visits = call(BALANCER, f"GET /{key}").value["visits"]
        self.seconds.append(time.monotonic() - began)
        self.counts[key] += 1
        expect(visits == self.counts[key], f"visit {self.counts[key]} of {key} was counted as {visits}")

    def during(self, action):
        ended, before = threading.Event(), self.counts[KEYS[-1]]

        def keep_visiting():
            for key in itertools.takewhile(lambda _: not ended.wait(PAUSE_S), itertools.cycle(KEYS)):
                self.visit(key)

        with ThreadPoolExecutor(1) as pool:
            calls = pool.submit(keep_visiting)
            try:
                wait_for("a visit of each key", lambda: calls.done() or self.counts[KEYS[-1]] > before)
                action()
            finally:
                ended.set()
            calls.result()
        for key in KEYS:
            self.visit(key)


def check_units(check):
    start_podman(check)
    project = shutil.copytree(ROOT / "deploy/up", check.folder / "visits")
    (project / "visits.py").write_text(block("README.md", "leasehold.join("))
    shutil.copy(wheel(), project)
    build_stand_ins(check, project)
    shell, visitors = compose_shell(check, project), Visitors()

    def await_units(count):
        def all_serve():
            listed = shell("docker compose exec -T visits sh -c 'shard-manager status && shard-manager shards'")
            owners = set(re.findall(r"[\d.]+:7472", listed))
            expect(len(owners) == count, f"{len(owners)} units own shards:\n{listed}")

        eventually(all_serve)
        wait_for("a ready unit", lambda: passes(BALANCER, "/readyz"))

    say("the page's commands")
    [build] = re.findall(r"`docker (build .*?)`", (ROOT / PAGE).read_text())
    shell(f"podman {build}")
    run_sample(shell, "console", block(PAGE, "docker compose up"))
    await_units(3)

    say("the public port serves only the application")
    expect(call(BALANCER, "GET /metrics").value["visits"] == 1, "/metrics is not a key like any other")

    say("scaling to four units and to two fails no call")
    for count in (4, 2):

        def scale(count=count):
            shell(f"docker compose up --detach --no-recreate --scale visits={count}")
            await_units(count)

        visitors.during(scale)

    say("all containers stop cleanly, and new ones go on from the same counts")
    shell("docker compose stop")
    codes = shell("docker compose ps --all --format '{{.ExitCode}}' visits").split()
    expect(codes == ["0", "0"], f"the units exited with {codes}")
    shell("docker compose down; docker compose up --detach")
    await_units(3)
    visitors.during(lambda: None)
    took = visitors.seconds
    say(f"{len(took)} calls answered, none failed; median {statistics.median(took):.2f} s, longest {max(took):.1f} s")


main(check_units)
