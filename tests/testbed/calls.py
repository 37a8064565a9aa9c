"""HTTP calls. They use no proxy, follow no redirect and repeat nothing."""

import contextlib
import http.client
import json
import ssl
from typing import Any, NamedTuple

from testbed.waiting import PATIENCE

# What a call raises when it gets no whole answer.
BROKEN = (OSError, http.client.HTTPException)
# Seconds for a question to a process that may be frozen or cut off.
QUICK = 2.0


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str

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


def connect(address: str, tls: ssl.SSLContext | None = None, timeout: float = PATIENCE) -> http.client.HTTPConnection:
    """A connection that opens with its first request."""
    if tls:
        return http.client.HTTPSConnection(address, timeout=timeout, context=tls)
    return http.client.HTTPConnection(address, timeout=timeout)


def send(
    to: str | http.client.HTTPConnection, request: str, body: object = None, **headers: str
) -> http.client.HTTPConnection:
    """Sends a request such as `GET /held` to an address or on a connection, and does not wait for the answer."""
    fields = {name.replace("_", "-"): it for name, it in headers.items()}
    if body is not None:
        fields["Content-Type"] = "application/json"
    connection, (method, path) = connect(to) if isinstance(to, str) else to, request.split()
    connection.request(method, path, None if body is None else json.dumps(body).encode(), fields)
    return connection


def answer(connection: http.client.HTTPConnection) -> Answer:
    """Reads it, and closes the connection."""
    with contextlib.closing(connection):
        response = connection.getresponse()
        return Answer(response.status, response.headers, response.read().decode())


def call(to: str | http.client.HTTPConnection, request: str, body: object = None, **headers: str) -> Answer:
    return answer(send(to, request, body, **headers))


def succeeds(to: str | http.client.HTTPConnection, request: str, **headers: str) -> bool:
    with contextlib.suppress(*BROKEN):
        return call(to, request, **headers).status == 200
    return False


def page(address: str, path: str, tls: ssl.SSLContext | None = None) -> str:
    """The text of a page that answers quickly. Any other outcome raises one of `BROKEN`."""
    status, _, text = call(connect(address, tls, QUICK), f"GET {path}")
    if status != 200:
        raise OSError(f"{address}{path} answered {status} {text}")
    return text


def passes(address: str, path: str, tls: ssl.SSLContext | None = None) -> bool:
    """Whether a health check succeeds quickly."""
    return succeeds(connect(address, tls, QUICK), f"GET {path}")
