"""The databases and volumes that the values files name. Servers are plain processes behind a Service."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator

from cluster import create, shell
from support import TIMEOUT, eventually, run

NODE = "10.244.0.1"
POSTGRES = "/usr/lib/postgresql/15/bin"


@contextlib.contextmanager
def serving(name: str, *command: str, user: str | None = None) -> Iterator[int]:
    """Runs a server until the block ends, and yields its process id."""
    with open(f"logs/{name}.log", "a") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log, user=user, cwd="/")
    try:
        yield server.pid
    finally:
        server.send_signal(signal.SIGINT)
        server.wait(TIMEOUT)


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
    """An empty database at postgres:5432, with the password $PASSWORD."""
    script = f"""{POSTGRES}/initdb --no-sync --username=leasehold --pwfile=<(echo "$PASSWORD") --auth=scram-sha-256 "$0"
        echo 'host all all samenet scram-sha-256' >> "$0/pg_hba.conf"
        echo 'CREATE DATABASE leasehold' | {POSTGRES}/postgres --single -D "$0" postgres
        exec {POSTGRES}/postgres -D "$0" -k "$0" -h {NODE}"""
    with tempfile.TemporaryDirectory() as data:
        shutil.chown(data, "postgres")
        with serving("postgres", "bash", "-ec", script, data, user="postgres") as pid:
            _publish("postgres", 5432, 5432)
            eventually(lambda: run(f"{POSTGRES}/pg_isready", f"--host={NODE}", "--username=leasehold"))
            yield pid


@contextlib.contextmanager
def etcd() -> Iterator[None]:
    """One empty etcd under the names etcd-0.etcd to etcd-2.etcd."""
    url = f"http://{NODE}:12379"
    urls = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls=http://{NODE}:12380")
    with tempfile.TemporaryDirectory() as data, serving("store-etcd", "etcd", f"--data-dir={data}", *urls):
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
