"""nginx and HAProxy, also with the files of deploy/up."""

import re
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

from testbed.clusters.units import Unit
from testbed.paths import ROOT
from testbed.ports import free_port
from testbed.processes import Child, Group
from testbed.waiting import PATIENCE, wait_for


@dataclass(frozen=True)
class Balancer:
    process: Child
    address: str

    def await_listening(self) -> Self:
        host, _, port = self.address.rpartition(":")

        def listens() -> bool:
            self.process.must_run()
            try:
                socket.create_connection((host, int(port)), PATIENCE).close()
            except ConnectionRefusedError:
                return False

            return True

        wait_for(f"{self.process.name} to listen", listens)
        return self


def run_nginx(group: Group, text: str) -> Child:
    """Runs it as one process, which writes only to the group's folder."""
    name = f"nginx-{len(group.started)}"
    folders = (f"{it}_temp_path {name}-{it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    file = group.folder / f"{name}.conf"
    file.write_text(replace(text, r"(?m)^http \{", f"http {{ access_log off; {' '.join(folders)}"))

    options = f"daemon off; master_process off; pid {name}.pid;"
    return Child(group, "nginx", ["/usr/sbin/nginx", "-e", "stderr", "-p", group.folder, "-c", file, "-g", options])


def run_our_nginx(group: Group, units: Sequence[Unit]) -> Balancer:
    """Runs deploy/up/nginx.conf with other addresses."""
    address = f"{group.host('nginx')}:{free_port()}"
    text = (ROOT / "deploy/up/nginx.conf").read_text()
    text = replace(text, "listen 8080", f"listen {address}")
    text = replace(text, r"server 10\.0\.0\.1:8080(.*)", "".join(rf"server {it.public}\1" for it in units))
    text = replace(text, r"server 10\.0\.0\..*", "")
    return Balancer(run_nginx(group, text), address).await_listening()


def run_our_haproxy(group: Group, units: Sequence[Unit]) -> Balancer:
    """Runs deploy/up/haproxy.cfg with a list of addresses, in place of the name of a Compose service."""
    address = f"{group.host('haproxy')}:{free_port()}"
    servers = "\n    ".join(rf"server {it.name} {it.public} \1" for it in units)
    text = (ROOT / "deploy/up/haproxy.cfg").read_text()
    text = replace(text, "bind :8080", f"bind {address}")
    text = replace(text, r"server-template .* (check .*) resolvers .*", servers)
    text = replace(text, r"\nresolvers .*(\n .*)*", "")

    file = group.folder / "haproxy.cfg"
    file.write_text(text)
    process = Child(group, "haproxy", ["/usr/sbin/haproxy", "-db", "-n", 1000, "-f", file])
    return Balancer(process, address).await_listening()


def replace(text: str, pattern: str, replacement: str) -> str:
    changed, count = re.subn(pattern, replacement, text)
    assert count, f"the file has no {pattern!r}"
    return changed
