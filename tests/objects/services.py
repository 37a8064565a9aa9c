"""Starting the examples, and calling services over HTTP."""

import contextlib
import http.client
import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from world import BIN, NODE, PATIENCE

ROOT = Path(__file__).resolve().parents[2]
LANGUAGES = ("python", "node", "rust")


def example(language: str, name: str) -> list[Any]:
    """The command that runs it."""
    return {
        "python": [sys.executable, "-B", ROOT / f"clients/python/examples/{name}.py"],
        "node": [NODE, ROOT / f"clients/typescript/build/examples/{name}.js"],
        "rust": [BIN / "examples" / name],
    }[language]


@dataclass
class Answer:
    status: int
    text: str
    headers: http.client.HTTPMessage

    @property
    def value(self) -> Any:
        """The body of a success."""
        assert self.status == 200, self
        return json.loads(self.text)

    @property
    def error(self) -> tuple[int, str]:
        """The status and the reason of a failure."""
        assert self.headers["Content-Type"] == "application/problem+json", (self.status, self.text[:500])
        return self.status, json.loads(self.text)["reason"]

    @property
    def is_not_mine(self) -> bool:
        """Whether it promises the gateway that nothing ran."""
        return self.status in (421, 503) and "Leasehold-Shard" in self.headers


def send(address: str, request: str, body: object = None, **headers: str) -> http.client.HTTPConnection:
    """Sends a request such as `GET /held`, and does not wait for the answer."""
    fields = {name.replace("_", "-"): it for name, it in headers.items()}
    if body is not None:
        fields["Content-Type"] = "application/json"
    connection = http.client.HTTPConnection(address, timeout=PATIENCE)
    connection.request(*request.split(), None if body is None else json.dumps(body).encode(), fields)
    return connection


def answer(connection: http.client.HTTPConnection) -> Answer:
    with contextlib.closing(connection):
        response = connection.getresponse()
        return Answer(response.status, response.read().decode(), response.headers)


def call(address: str, request: str, body: object = None, **headers: str) -> Answer:
    return answer(send(address, request, body, **headers))


def succeeds(address: str, request: str) -> bool:
    with contextlib.suppress(ConnectionError):
        return call(address, request).status == 200
    return False
