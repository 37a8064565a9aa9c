"""Callers of a Service. They never retry, so every failure shows."""

import contextlib
import http.client
import json
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from release.kubernetes.cluster import shell, step
from testbed.calls import BROKEN, call, connect
from testbed.checks import Failed, expect, say
from testbed.waiting import eventually

SERVICE = "leasehold-gateway"
VISITORS = 40
PAUSE_S = 0.5
# Above route.call_deadline, so that the gateway gives up first.
CALL_TIMEOUT_S = 35


def full_name(service: str) -> str:
    namespace = shell("kubectl config view --minify --output=jsonpath={..namespace}")
    return f"{service}.{namespace}.svc.cluster.local"


class Gateway:
    """The Service of the chart's gateways."""

    def __init__(self) -> None:
        step("> caller.token")
        self._host = full_name(SERVICE)
        self._tls = ssl.create_default_context(cafile="ca.crt")
        self._headers = {"Authorization": f"Bearer {Path('caller.token').read_text().strip()}"}

    def call(self, path: str, method: str = "GET", port: int = 7491) -> Any:
        """Each call has a new connection, so the Service chooses a pod each time."""
        connection = http.client.HTTPConnection(SERVICE, port)
        try:
            # The short name, which the manual gives to callers, resolves only in a pod.
            plain = socket.create_connection((self._host, port), CALL_TIMEOUT_S)
            connection.sock = self._tls.wrap_socket(plain, server_hostname=SERVICE)
            connection.request(method, path, headers=self._headers)
            response = connection.getresponse()
            body = response.read().decode()
        except BROKEN as error:
            raise Failed(f"{path}: {error!r}") from error
        finally:
            connection.close()
        expect(response.status == 200, f"{path}: {response.status} {body}")
        return json.loads(body) if body.startswith("{") else body

    def visit(self, key: str) -> str:
        return self.call(f"/visits/{key}", "POST")["pod"]


class Units:
    """The Service of deploy/up."""

    def __init__(self) -> None:
        self._host = full_name("visits")

    def call(self, key: str) -> Any:
        try:
            answer = call(connect(self._host, timeout=CALL_TIMEOUT_S), f"POST /{key}")
        except BROKEN as error:
            raise Failed(f"{key}: {error!r}") from error
        expect(answer.status == 200, f"{key}: {answer.status} {answer.text}")
        return answer.value

    def visit(self, key: str) -> str:
        return self.call(key)["pod"]


@dataclass
class Visitor:
    """Calls one key of the example, one call after the other. It uses POST, because a gateway repeats a broken GET."""

    key: str
    pod: str = ""
    answered_at: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def visit(self, service: Gateway | Units, ended: threading.Event) -> None:
        while not ended.wait(PAUSE_S):
            try:
                self.pod = service.visit(self.key)
                self.answered_at.append(time.monotonic())
            except Failed as error:
                self.failures.append(f"{time.strftime('%T')}, last served by {self.pod}: {error}")

    def longest_gap_s(self) -> float:
        return max(later - earlier for earlier, later in pairwise(self.answered_at))


def await_answers(visitors: list[Visitor]) -> None:
    """Waits until each has had one more answer."""
    now = time.monotonic()

    def all_answered() -> None:
        for visitor in visitors:
            expect(max(visitor.answered_at, default=0) > now, f"no answer for {visitor.key}: {visitor.failures[-1:]}")

    eventually(all_answered, pause=0.1)


@contextlib.contextmanager
def calls(may_fail_at: str | None = None, service: Units | None = None) -> Iterator[list[Visitor]]:
    """Calls the example from before the block until after it. Only the keys of the pod `may_fail_at` may fail."""
    called, ended = service or Gateway(), threading.Event()
    visitors = [Visitor(f"visitor-{index}") for index in range(VISITORS)]
    with ThreadPoolExecutor(VISITORS) as pool:
        running = [pool.submit(visitor.visit, called, ended) for visitor in visitors]
        try:
            await_answers(visitors)
            protected = [visitor for visitor in visitors if visitor.pod != may_fail_at]
            yield visitors
            await_answers(visitors)
        finally:
            ended.set()
            for task in running:
                task.result()
    answered, failed = sum(len(it.answered_at) for it in visitors), sum(len(it.failures) for it in visitors)
    gap_s = max(visitor.longest_gap_s() for visitor in visitors)
    say(f"{answered} calls answered, {failed} failed; at most {gap_s:.1f} s between two answers for a key")
    failures = [failure for visitor in protected for failure in visitor.failures]
    assert not failures, "\n".join(sorted(failures)[:20])
