"""`make trial NAME=image`: the image does the README's job under Compose."""

import json
import os
import re
import sys
from pathlib import Path

from release import notices
from release.containers import DEBIAN, compose_shell, podman, start_podman
from release.support import artifact, main
from testbed.checks import expect, refused, say
from testbed.commands import run
from testbed.pages import blocks, run_block
from testbed.paths import ROOT, VERSION

IMAGE = f"localhost/leasehold:{VERSION}"
EMULATORS = {"amd64": "/usr/bin/qemu-x86_64-static", "arm64": "/usr/bin/qemu-aarch64-static"}


def check_contents(arch):
    say(f"{arch}: not root, no shell, both binaries start")
    podman("load", f"--input={artifact('tar', arch)}")
    [image] = json.loads(podman("image", "inspect", IMAGE))
    expect((image["Architecture"], image["User"]) == (arch, "999:999"), f"wrong architecture or user: {image}")
    root = Path(podman("image", "mount", IMAGE).strip())
    programs = sorted(path.name for path in root.glob("**/*bin/*"))
    notices.in_image(root)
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
    say("Compose, as deploy/compose/README.md says")
    os.environ.update(COMPOSE_FILE=f"{ROOT}/deploy/compose/compose.yaml", ETCD_IMAGE=import_etcd(check))
    shell = compose_shell(check, check.folder)
    [start] = [block for block in blocks("deploy/compose/README.md") if "docker compose up" in block[1]]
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


def check_image(check):
    start_podman(check)
    for arch in sys.argv[1:]:
        check_contents(arch)
    podman("load", f"--input={artifact('tar')}")
    check_compose(check)


main(check_image)
