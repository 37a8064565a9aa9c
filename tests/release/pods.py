"""Runs the chart's pods as podman containers, with their rendered commands, settings, mounts and probes."""

import base64
import json
import os
import re
import secrets
import shutil

import yaml
from containers import DEBIAN, NETWORK, pin_bridge_address, podman
from support import ROOT, VERSION, eventually, expect, run

IMAGE = f"localhost/leasehold:{VERSION}"
# As in Kubernetes, a pod that replaces another has a new address.
ADDRESSES = (f"10.0.0.{number}" for number in range(1, 254))


class Namespace:
    """The Secrets and volumes that pods share. They outlast an upgrade."""

    def __init__(self, check, name):
        self.folder, self.secrets = check.folder / name, {}
        self.folder.mkdir()

    def install(self, values):
        """The pods of the chart with one values file, by name. None is started."""
        chart = ROOT / "deploy/helm"
        return self.apply(run("helm", "template", "leasehold", chart, f"--values={chart / values}"), Pod)

    def apply(self, manifests, kind):
        pods = {}
        for item in filter(None, yaml.safe_load_all(manifests)):
            name = item["metadata"]["name"]
            if item["kind"] == "Secret":
                self.secrets.setdefault(name, {key: base64.b64decode(value) for key, value in item["data"].items()})
            for index in range(item.get("spec", {}).get("replicas", 0)):
                pods[f"{name}-{index}"] = kind(self, f"{name}-{index}", item["spec"]["template"]["spec"])
        return pods

    def create_password(self):
        password = secrets.token_hex()
        self.secrets["leasehold-postgres"] = {"password": password.encode()}
        return password

    def start_postgres(self):
        """The server and the Secret that the values files ask for."""
        script = """cd /tmp && PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
            echo "$PGPASSWORD" > password
            initdb --no-sync --username=leasehold --pwfile=password --auth=scram-sha-256 data
            echo 'host all all samenet scram-sha-256' >> data/pg_hba.conf
            echo 'CREATE DATABASE leasehold' | postgres --single -D data postgres
            exec postgres -D data -h '*' -k /tmp"""
        podman(
            "run", "--detach", "--name=postgres", f"--network={NETWORK}", f"--ip={next(ADDRESSES)}", "--user=postgres",
            f"--env=PGPASSWORD={self.create_password()}", "--rootfs", f"{DEBIAN}:O", "bash", "-ec", script,
        )  # fmt: skip
        eventually(lambda: podman("exec", "postgres", "pg_isready", "--host=127.0.0.1", "--username=leasehold"))


class Pod:
    def __init__(self, namespace, name, spec):
        self.namespace, self.name, self.spec = namespace, name, spec
        self.address = next(ADDRESSES)
        [self.container] = spec["containers"]

    def environment(self):
        found, fields = {}, {"metadata.name": self.name, "metadata.namespace": "default", "status.podIP": self.address}
        for variable in self.container["env"]:
            if "value" in variable:
                found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], variable["value"])
            elif field := variable["valueFrom"].get("fieldRef"):
                found[variable["name"]] = fields[field["fieldPath"]]
            else:
                secret = variable["valueFrom"]["secretKeyRef"]
                found[variable["name"]] = self.namespace.secrets[secret["name"]][secret["key"]].decode()
        return found

    def volume(self, name):
        """A folder with the volume's contents, owned as the kubelet leaves it: by root and the pod's fsGroup."""
        [volume] = [volume for volume in self.spec["volumes"] if volume["name"] == name]
        claim, group = volume.get("persistentVolumeClaim"), self.spec["securityContext"]["fsGroup"]
        folder = self.namespace.folder / (claim["claimName"] if claim else f"{self.address}-{name}")
        folder.mkdir(exist_ok=True)
        os.chown(folder, 0, group)
        folder.chmod(0o2770)
        if secret := volume.get("secret"):
            data = self.namespace.secrets[secret["secretName"]]
            for item in secret.get("items") or [{"key": key, "path": key} for key in data]:
                (folder / item["path"]).write_bytes(data[item["key"]])
                (folder / item["path"]).chmod(secret["defaultMode"])
        return folder

    def image(self):
        """The last arguments of `podman run`."""
        return [self.container["image"]]

    def run(self, command, *options):
        variables = [f"--env={name}={value}" for name, value in self.environment().items()]
        mounts = [f"--volume={self.volume(mount['name'])}:{mount['mountPath']}" for mount in self.container["volumeMounts"]]
        limits = ("--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--pull=never")
        podman("run", *options, *limits, *variables, *mounts, f"--entrypoint={json.dumps(command)}", *self.image())

    def check_config(self):
        binary, mode = self.container["command"]
        self.run([binary, "config", *(["--route"] if mode == "route" else []), "check"], "--rm", "--network=none")

    def start(self):
        network = (f"--network={NETWORK}", f"--ip={self.address}", f"--network-alias={self.name.rpartition('-')[0]}")
        network += (f"--network-alias={self.name}.default.svc",)  # a witness's own Service
        # Podman would give a restarted container another MAC address, and its peers would call the old one for 30 s.
        mac = f"--mac-address=02:00:00:00:00:{int(self.address.rpartition('.')[2]):02x}"
        # Podman's DNS server reloads when a container starts. A query that it misses would wait 5 s for its retry.
        dns = ("--dns-option=timeout:1", "--dns-option=attempts:5")
        self.run(self.container["command"], "--detach", f"--name={self.name}", *network, mac, *dns)
        pin_bridge_address()

    def get(self, path, port="http", scheme="HTTP"):
        """Like the kubelet, this shows no certificate and verifies none."""
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        return run("curl", "-fsSk", "--max-time", "5", f"{scheme}://{self.address}:{ports[port]}{path}")

    def probe(self, probes=("startupProbe", "livenessProbe", "readinessProbe")):
        for probe in probes:
            self.get(**self.container[probe]["httpGet"])

    def stop(self):
        """Like the kubelet: SIGTERM, then SIGKILL after the grace period. Returns the exit code."""
        podman("stop", f"--time={self.spec['terminationGracePeriodSeconds']}", self.name)
        return int(podman("inspect", "--format={{.State.ExitCode}}", self.name))

    def delete(self):
        code = self.stop()
        expect(code == 0, f"{self.name} stopped with exit code {code}")
        podman("rm", self.name)


class ExamplePod(Pod):
    """A pod of deploy/kubernetes/example. Debian's Python and the checkout's packages stand in for its image."""

    def image(self):
        packages = ROOT / "target/python/lib/python3.11/site-packages"
        expect(packages.is_dir(), f"{packages} is missing: python3 must be version 3.11, as in {DEBIAN}")
        executor = self.namespace.folder / "shard-executor"
        if not executor.exists():
            shutil.copy(podman("image", "mount", IMAGE).strip() + "/usr/bin/shard-executor", executor)
            podman("image", "unmount", IMAGE)
        files = {
            "/app": ROOT / "deploy/kubernetes/example",
            "/opt/packages": packages,
            "/opt/client": ROOT / "clients/python/src",
            "/usr/bin/shard-executor": executor,
        }
        user = self.spec["securityContext"]
        return [
            *(f"--volume={source}:{target}:ro" for target, source in files.items()),
            "--env=PYTHONPATH=/opt/packages:/opt/client", f"--user={user['runAsUser']}:{user['runAsGroup']}",
            "--rootfs", f"{DEBIAN}:O",
        ]  # fmt: skip


def start_all(pods):
    """Starts the pods together, and waits until all are ready."""
    for pod in pods:
        pod.start()
    for pod in pods:
        eventually(pod.probe)
