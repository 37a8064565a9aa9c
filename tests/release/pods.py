"""Runs the chart's pods as podman containers, with their rendered commands, settings, mounts and probes."""

import base64
import json
import os
import re

import yaml
from containers import NETWORK, podman
from support import run


class Release:
    """The chart, rendered with one values file."""

    def __init__(self, check, values):
        self.folder = check.folder / values.stem
        rendered = yaml.safe_load_all(run("helm", "template", "leasehold", values.parent, f"--values={values}"))
        self.secrets, self.pods = {}, {}
        for item in filter(None, rendered):
            name = item["metadata"]["name"]
            if item["kind"] == "Secret":
                self.secrets[name] = {key: base64.b64decode(value) for key, value in item["data"].items()}
            for index in range(item.get("spec", {}).get("replicas", 0)):
                pod = Pod(self, f"{name}-{index}", f"10.0.0.{len(self.pods) + 1}", item["spec"]["template"]["spec"])
                self.pods[pod.name] = pod


class Pod:
    def __init__(self, release, name, address, spec):
        self.release, self.name, self.address, self.spec = release, name, address, spec
        [self.container] = spec["containers"]

    def environment(self):
        found, fields = {}, {"metadata.name": self.name, "status.podIP": self.address}
        for variable in self.container["env"]:
            if "value" in variable:
                found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], variable["value"])
            elif field := variable["valueFrom"].get("fieldRef"):
                found[variable["name"]] = fields[field["fieldPath"]]
        return found

    def volume(self, name):
        """A folder with the volume's contents, owned as the kubelet leaves it: by root and the pod's fsGroup."""
        [volume] = [volume for volume in self.spec["volumes"] if volume["name"] == name]
        secret, group = volume.get("secret"), self.spec["securityContext"]["fsGroup"]
        folder = self.release.folder / (f"{self.name}-{name}" if secret else volume["persistentVolumeClaim"]["claimName"])
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, group)
        folder.chmod(0o2770)
        if secret:
            data = self.release.secrets[secret["secretName"]]
            for item in secret.get("items") or [{"key": key, "path": key} for key in data]:
                (folder / item["path"]).write_bytes(data[item["key"]])
                (folder / item["path"]).chmod(secret["defaultMode"])
        return folder

    def run(self, command, *options):
        variables = [f"--env={name}={value}" for name, value in self.environment().items()]
        mounts = [f"--volume={self.volume(mount['name'])}:{mount['mountPath']}" for mount in self.container["volumeMounts"]]
        limits = ("--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--pull=never")
        podman("run", *options, *limits, *variables, *mounts, f"--entrypoint={json.dumps(command)}", self.container["image"])

    def check_config(self):
        binary, mode = self.container["command"]
        self.run([binary, "config", *(["--route"] if mode == "route" else []), "check"], "--rm", "--network=none")

    def start(self):
        network = (f"--network={NETWORK}", f"--ip={self.address}", f"--network-alias={self.name.rpartition('-')[0]}")
        self.run(self.container["command"], "--detach", f"--name={self.name}", *network)

    def probe(self):
        """Like the kubelet, this shows no certificate and verifies none."""
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            get = self.container[probe]["httpGet"]
            run("curl", "-fsSk", f"{get['scheme']}://{self.address}:{ports[get['port']]}{get['path']}")

    def stop(self):
        """Like the kubelet: SIGTERM, then SIGKILL after the grace period. Returns the exit code."""
        podman("stop", f"--time={self.spec['terminationGracePeriodSeconds']}", self.name)
        return int(podman("inspect", "--format={{.State.ExitCode}}", self.name))
