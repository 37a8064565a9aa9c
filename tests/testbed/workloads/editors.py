"""The clients of the example `document`: stock `y-websocket` providers, and tabs in Chromium."""

from pathlib import Path
from typing import Any

from testbed import calls
from testbed.checks import Failed, expect
from testbed.clusters.base import Cluster
from testbed.clusters.units import POLL_S
from testbed.paths import NODE, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import poll, wait_for

CLIENTS = Path(__file__).resolve().with_name("editors.mjs")


class Clients:
    """The process that has all editors and tabs."""

    def __init__(self, cluster: Cluster, service: str, name: str = "clients") -> None:
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        process = Child(cluster, name, ["env", "-C", ROOT, NODE, CLIENTS, port, service])
        wait_for("the clients", lambda: process.must_run() or calls.passes(self.address, "/"), POLL_S)

    def editor(self, name: str, key: str) -> "Client":
        """A stock client that has got the document."""
        editor = Client(self, name)
        editor.do("openEditor", key)
        editor.await_sync()
        return editor

    def tab(self, name: str, path: str) -> "Client":
        tab = Client(self, name)
        tab.do("openTab", path)
        return tab


class Client:
    """An editor or a tab of editors.mjs, which has the actions."""

    def __init__(self, clients: Clients, name: str) -> None:
        self.clients = clients
        self.name = name

    def do(self, action: str, *arguments: object) -> Any:
        answer = calls.call(self.clients.address, f"POST /{action}", [self.name, *arguments])
        expect(answer.status == 200, f"{self.name} failed to {action}: {answer.text}")
        return answer.value

    def status(self, field: str) -> Any:
        return self.do("status")[field]

    def await_sync(self) -> None:
        wait_for(f"{self.name} to get the document", lambda: self.status("synced"), POLL_S)

    def await_text_of(self, other: "Client") -> None:
        digest = other.status("digest")
        wait_for(f"{self.name} to get the text of {other.name}", lambda: self.status("digest") == digest)

    def await_length(self, length: int) -> None:
        wait_for(f"{self.name} to have {length:,} characters", lambda: self.do("length") == length, POLL_S)

    def await_close(self) -> int:
        return wait_for(f"the socket of {self.name} to close", lambda: self.status("closes"), POLL_S)[0]

    def await_shown(self, selector: str, text: str) -> None:
        if not poll(lambda: self.do("read", selector) == text):
            raise Failed(f"waited in vain for {self.name} to show {text!r}; it shows {self.do('read', selector)!r}")


def create_document(service: str) -> str:
    """Returns its key. The example with a page redirects to that."""
    answer = calls.call(service, "POST /documents")
    expect(answer.status in (201, 303), f"no document was created: {answer.status} {answer.text}")
    return answer.headers["Location"].removeprefix("/documents/")
