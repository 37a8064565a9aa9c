"""A cluster whose executors are the processes of an example that keeps its data in PostgreSQL."""

import argparse
from pathlib import Path

from testbed.clusters.agents import AgentCluster
from testbed.paths import example
from testbed.ports import free_address
from testbed.processes import Child
from testbed.stores.postgres import PostgresServer


class ServiceCluster(AgentCluster):
    """The example is `carts`. `options.service` may name another build of it."""

    def __init__(self, options: argparse.Namespace, folder: str) -> None:
        super().__init__(options, folder)
        # Its machine never crashes, and a pause of the disk would look like a slow hand-over.
        self.service, self.postgres = options.service, PostgresServer(self, "fsync=off")

    def program(self) -> list[str | Path]:
        return [Path(self.service).resolve()] if self.service else example("rust", "carts", self.bin)

    def executor(self, name: str) -> None:
        """Starts a process of the example, always at the same address."""
        if name not in self.executors:
            self.executors[name] = free_address()
        Child(self, name, [*self.program(), self.manager_grpc, self.executors[name], self.postgres.url])
