"""The reserved path from outside: requests with a proof, and a proxy that loses or forges answers."""

import base64
import contextlib
import hmac
import json
import secrets
import threading
from collections import deque
from collections.abc import Callable
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from system.objects.cluster import Step, now_ms
from testbed.calls import BROKEN, Answer, answer, connect

CALL_PATH = "/.well-known/leasehold-call"
CONTENT_TYPE = "application/x-leasehold"
POLL = 0.05


class Request(NamedTuple):
    headers: dict[str, str]
    body: bytes

    def send(self, address: str, path: str = CALL_PATH) -> HTTPConnection:
        connection = connect(address)
        connection.request("POST", path, self.body, self.headers)
        return connection

    def post(self, address: str, path: str = CALL_PATH) -> Answer:
        return answer(self.send(address, path))


def proved(secret: str, key: str, *steps: Step, method: str = "run", valid_ms: int = 60_000) -> Request:
    """The repeat of a call, as another process sends it. Later releases must understand it too."""
    call = {"method": method, "args": json.dumps([steps]), "is_repeat": True, "holds": False}
    fields = {"id": secrets.token_hex(16), "expires": now_ms() + valid_ms, "within_ms": 60_000}
    return signed(secret, fields | {"kind": "room", "key": key, "wants": {"call": call}})


def signed(secret: str, content: object) -> Request:
    body = json.dumps(content).encode()
    proof = base64.urlsafe_b64encode(hmac.digest(secret.encode(), body, "sha256")).decode().rstrip("=")
    return Request({"Content-Type": CONTENT_TYPE, "Leasehold-Proof": proof}, body)


# Returns the status, the content type and the body of the response, or `None` to close the connection.
Treatment = Callable[[Request], tuple[int, str, str] | None]


class Handler(BaseHTTPRequestHandler):
    server: "Front"

    def do_POST(self) -> None:
        request = Request(dict(self.headers), self.rfile.read(int(self.headers["Content-Length"])))
        self.server.seen.append(request)
        # Either side may be killed at any time.
        with contextlib.suppress(*BROKEN):
            if response := (self.server.planned.popleft() if self.server.planned else self.server.usual)(request):
                status, content_type, text = response
                self.send_response(status)
                self.send_header("Content-Type", content_type)
                self.send_header("Content-Length", str(len(text.encode())))
                self.end_headers()
                self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        pass


class Front(ThreadingHTTPServer):
    """Each request gets the next treatment in `planned`, or else the `usual` one."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address, self.target = f"127.0.0.1:{self.server_address[1]}", ""
        self.seen: list[Request] = []
        self.planned: deque[Treatment] = deque()
        self.usual: Treatment = self.forward
        threading.Thread(target=self.serve_forever, args=(POLL,), daemon=True).start()

    def forward(self, request: Request) -> tuple[int, str, str]:
        status, headers, text = request.post(self.target)
        return status, headers["Content-Type"], text

    def lose_answer(self, request: Request) -> None:
        self.forward(request)

    def withhold(self, _: Request) -> None:
        """The test may deliver it later, from `seen`."""

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()
