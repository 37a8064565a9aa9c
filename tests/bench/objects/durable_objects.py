"""Runs workerd/ on Cloudflare's `workerd` from npm. Its files lie on the same disk as PostgreSQL's."""

import functools

from bench import HERE, Server, npm_project

from testbed.clusters.local import LocalCluster
from testbed.commands import run
from testbed.paths import NODE
from testbed.ports import free_port

SOURCE = HERE / "workerd"


@functools.cache
def binary() -> str:
    # The package's own command is a script, which would stand between a signal and the server.
    return run(NODE, "--print", "require('workerd').default", cwd=npm_project("workerd")).strip()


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
