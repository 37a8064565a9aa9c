"""A podman with its own storage and network, and Debian hosts that run systemd in it."""

import os
import subprocess
from functools import partial

from release.support import artifact
from testbed.commands import TIMEOUT, run
from testbed.paths import ROOT
from testbed.waiting import eventually

DEBIAN = (ROOT / "target/release-tests/debian").resolve()
NETWORK = "hosts"


def podman(*arguments, **options):
    return run("podman", *arguments, **options)


def start_podman(check):
    """Points podman at the check's folder, so that it sees none of the machine's containers and images."""
    folder = check.folder
    (folder / "storage.conf").write_text(
        f'[storage]\ndriver = "overlay"\ngraphroot = "{folder}/storage"\nrunroot = "{folder}/run"\n'
        '[storage.options.overlay]\nskip_mount_home = "true"\n'
    )
    (folder / "containers.conf").write_text(
        '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1000:1000"]\nlog_driver = "k8s-file"\n'
        'http_proxy = false\nbase_hosts_file = "none"\n'
        f'[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\ntmp_dir = "{folder}/tmp"\n'
        'lock_type = "file"\n'
        f'[network]\nnetwork_backend = "netavark"\nnetwork_config_dir = "{folder}/networks"\n'
    )
    os.environ.update(CONTAINERS_CONF=f"{folder}/containers.conf", CONTAINERS_STORAGE_CONF=f"{folder}/storage.conf")
    podman("network", "create", "--subnet=10.0.0.0/24", "--gateway=10.0.0.254", NETWORK)
    check.callback(remove_containers)
    check.on_failure(show_logs)


def compose_shell(check, folder):
    """A shell in `folder`, whose `docker compose` uses this podman."""
    os.environ["DOCKER_HOST"] = f"unix://{check.folder}/podman.sock"
    check.start("podman", "system", "service", "--time=0", os.environ["DOCKER_HOST"])

    def shell(script):
        return run("bash", "-ec", script.replace("docker compose", "docker-compose"), cwd=folder)

    eventually(lambda: shell("docker compose ls"))
    return shell


def remove_containers():
    for container in podman("ps", "--all", "--quiet").split():
        # This fails at the moment when a container restarts.
        eventually(partial(podman, "rm", "--force", "--ignore", "--time=0", container))


def show_logs():
    for container in podman("ps", "--all", "--quiet").split():
        subprocess.run(["podman", "logs", "--names", "--tail=8", container], timeout=TIMEOUT, check=False)


class Host:
    """A fresh Debian system at 10.0.0.NUMBER. All hosts of a check share their working directory."""

    def __init__(self, check, number):
        self.name, self.variables = f"host-{number}", f"N={number}\n"
        self.shared = check.folder / "shared"
        self.shared.mkdir(exist_ok=True)
        # SYS_ADMIN lets systemd apply the units' own sandboxing.
        # In podman's own cgroup, all machines together would get the CPU share of one process.
        podman(
            "run", "--detach", f"--name={self.name}", f"--network={NETWORK}", f"--ip=10.0.0.{number}",
            "--cgroup-parent=/", "--systemd=always", "--cap-add=SYS_ADMIN", f"--volume={self.shared}:/shared",
            f"--volume={artifact('deb')}:/package.deb:ro", "--rootfs", f"{DEBIAN}:O",
            "/lib/systemd/systemd", "--unit=basic.target",
        )  # fmt: skip
        eventually(lambda: self.shell("systemctl is-active basic.target"))
        check.on_failure(lambda: print(self.shell("journalctl --no-pager --output=cat --lines=12")))

    def shell(self, script):
        return podman("exec", "--workdir=/shared", self.name, "bash", "-euo", "pipefail", "-c", self.variables + script)

    def install(self):
        self.shell("dpkg --install /package.deb")
