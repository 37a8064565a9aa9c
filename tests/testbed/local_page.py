"""`shard-manager page`, asked as its script asks it."""

import re
from typing import Any

from testbed.calls import Answer, call
from testbed.clusters.base import Cluster
from testbed.processes import Child
from testbed.waiting import wait_for

LINK = re.compile(r"http://(\S+)/#\S*login=(\w+)\n")
# The requests of the first view.
OVERVIEW = ("kinds", "counts", "failures", "kept", "methods", "problems")


def object_view(kind: str, key: str) -> list[str]:
    return [f"object?kind={kind}&key={key}&part={it}" for it in ("state", "entries", "work", "outputs", "owner")]


class LocalPage(Child):
    def __init__(self, cluster: Cluster, *flags: object, name: str = "page") -> None:
        super().__init__(cluster, name, [cluster.bin / "shard-manager", "page", "--port=0", *flags])
        link = wait_for("the page's link", lambda: self.must_run() or LINK.search(self.log.read_text()))
        self.address, self.login = link.groups()

    def ask(self, request: str, **headers: str) -> Answer:
        return call(self.address, request, **({"leasehold_login": self.login} | headers))

    def read(self, part: str) -> Any:
        return self.ask(f"GET /v1/objects/{part}").value

    def counts(self) -> dict[tuple[str, str], int]:
        """By method and state."""
        return {(it["method"], it["state"]): it["count"] for it in self.read("counts")["counts"]}
