"""Runs workerd/ on Cloudflare's `workerd` from npm. Its files lie on the same disk as PostgreSQL's."""

import functools
import shutil
import subprocess
import sys

from bench import HERE, Server

from testbed.clusters.local import LocalCluster
from testbed.commands import run
from testbed.paths import NODE, ROOT
from testbed.ports import free_port

SOURCE, INSTALLED = HERE / "workerd", ROOT / "target/workerd"
INSTALL_S = 600


@functools.cache
def binary() -> str:
    """Installs the pinned version, unless it is there."""
    shutil.copytree(SOURCE, INSTALLED, dirs_exist_ok=True)
    wanted, stamp = (SOURCE / "package-lock.json").read_text(), INSTALLED / "node_modules/.installed"
    if not stamp.exists() or stamp.read_text() != wanted:
        command = [ROOT / "scripts/node-env.sh", "npm", "ci", "--prefer-offline"]
        subprocess.run(command, cwd=INSTALLED, stdout=sys.stderr, check=True, timeout=INSTALL_S)
        stamp.write_text(wanted)
    # The package's own command is a script, which would stand between a signal and the server.
    return run(NODE, "--print", "require('workerd').default", cwd=INSTALLED).strip()


class Workerd(Server):
    def __init__(self, world: LocalCluster) -> None:
        self.world, port, data = world, free_port(), world.folder / "durable-objects"
        data.mkdir(exist_ok=True)
        places = (f"--socket-addr=http=127.0.0.1:{port}", f"--directory-path=data={data}")
        super().__init__(world, "workerd", [binary(), "serve", SOURCE / "config.capnp", *places], port)

    def after_crash(self) -> "Workerd":
        """Kills it and starts another, which knows only what is in the files."""
        self.kill()
        return Workerd(self.world)
