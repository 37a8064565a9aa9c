"""The databases and volumes that the values files name. Servers are plain processes behind a Service."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from release.kubernetes.cluster import create, shell
from testbed.paths import ROOT
from testbed.processes import Child, Group
from testbed.stores.etcd import etcd_command
from testbed.stores.postgres import PostgresServer, psql

NODE = "10.244.0.1"


class Node(Group):
    """Servers beside the pods. Their logs are kept with the node's."""

    def __init__(self) -> None:
        super().__init__("logs")

    def host(self, name: str) -> str:
        return NODE


@contextlib.contextmanager
def serving(name: str, *command: str) -> Iterator[None]:
    """Runs a server until the block ends."""
    with Node() as node:
        Child(node, name, command)
        yield


def _publish(name: str, port: int, target_port: int, **metadata: str) -> None:
    create("v1", "Service", {"name": name, **metadata}, spec={"ports": [{"port": port}]})
    create(
        "discovery.k8s.io/v1",
        "EndpointSlice",
        {"name": name, "labels": {"kubernetes.io/service-name": name}, **metadata},
        addressType="IPv4",
        ports=[{"port": target_port}],
        endpoints=[{"addresses": [NODE]}],
    )


@contextlib.contextmanager
def postgres() -> Iterator[int]:
    """A database at postgres:5432, with the password $PASSWORD and only the table of the README's program."""
    with tempfile.TemporaryDirectory() as folder, Node() as node:
        server = PostgresServer(node, role="leasehold")
        server.data = Path(folder, "data")
        server.start()
        server.sql(f"ALTER ROLE leasehold PASSWORD '{os.environ['PASSWORD']}'")
        server.sql("CREATE DATABASE leasehold")
        psql([*server.client("psql"), "--dbname=leasehold"], (ROOT / "deploy/up/tables.sql").read_text())
        server.admit("host all all samenet scram-sha-256")
        server.crash()
        server.start()
        _publish("postgres", 5432, server.port)
        yield server.process.pid


@contextlib.contextmanager
def etcd() -> Iterator[None]:
    """One empty etcd under the names etcd-0.etcd to etcd-2.etcd."""
    url, peer = f"http://{NODE}:12379", f"--listen-peer-urls=http://{NODE}:12380"
    with tempfile.TemporaryDirectory() as data, serving("store-etcd", *etcd_command(url, data, peer)):
        shell("kubectl create namespace etcd")
        for index in range(3):
            _publish(f"etcd-{index}", 2379, 12379, namespace="etcd")
        yield


def add_volume(name: str) -> None:
    path = f"/var/lib/volumes/{name}"
    os.makedirs(path)
    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "capacity": {"storage": "10Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
    }
    create("v1", "PersistentVolume", {"name": name}, spec=spec)
