"""A server that is not ours, on a machine of a `Network`. It answers everything with 503, and keeps its connections."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from testbed.network import Network, inside

PORT = 15003


@contextmanager
def stranger_on(network: Network, host: str) -> Iterator[list[str]]:
    """Yields a list, to which the path of each request is added."""
    paths: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def refuse(self) -> None:
            paths.append(self.path)
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response_only(503)
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_GET = do_POST = refuse

        def handle(self) -> None:
            # A prober may leave at any time.
            with suppress(ConnectionError):
                super().handle()

    with inside(network.namespace(host)):
        server = ThreadingHTTPServer(("", PORT), Handler)
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield paths
        finally:
            server.shutdown()
