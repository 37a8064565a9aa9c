"""A relay between two sockets of a test, which the test can break."""

import collections
import contextlib
import selectors
import socket
import ssl
import threading
import time

POLL_S = 0.005
SEND_TIMEOUT_S = 30.0

Address = str | tuple[str, int]


def stream(address: Address) -> socket.socket:
    return socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET)


class Relay(threading.Thread):
    """While `cut`, it closes every connection. While `silent`, it drops all bytes and closes nothing.

    All that it passes on, in either direction, arrives `delay_s` late. With `tls`, it is a proxy that ends TLS.
    """

    def __init__(self, listen: Address, target: Address, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(daemon=True)
        self.tls = tls
        self.target, self.listener = target, stream(listen)
        self.listener.bind(listen)
        self.listener.listen()
        self.cut = self.silent = self.stopped = False
        self.connections = 0
        self.delay_s = 0.0
        # When each part is due, and its source. An empty part closes the connection.
        self.delayed: collections.deque[tuple[float, socket.socket, bytes]] = collections.deque()
        self.selector = selectors.DefaultSelector()
        self.selector.register(self.listener, selectors.EVENT_READ)
        self.peers: dict[socket.socket, socket.socket] = {}
        self.start()

    def run(self) -> None:
        with self.listener, self.selector:
            while not self.stopped:
                for key, _ in self.selector.select(POLL_S):
                    if key.fileobj is self.listener:
                        self.accept()
                    elif key.fileobj in self.peers:
                        self.receive(key.fileobj)
                while self.delayed and self.delayed[0][0] <= time.monotonic():
                    self.forward(*self.delayed.popleft()[1:])
                while self.peers and self.cut:
                    self.close(next(iter(self.peers)))
            while self.peers:
                self.close(next(iter(self.peers)))

    def accept(self) -> None:
        near = self.listener.accept()[0]
        if self.tls:
            near.settimeout(SEND_TIMEOUT_S)
            try:
                near = self.tls.wrap_socket(near, server_side=True)
            except OSError:  # The client has learnt of the failed handshake, and the socket is closed.
                return

        far = stream(self.target)
        if self.cut or far.connect_ex(self.target):
            near.close()
            far.close()
            return
        self.connections += 1
        self.peers |= {near: far, far: near}
        for end in (near, far):
            end.settimeout(SEND_TIMEOUT_S)
            self.selector.register(end, selectors.EVENT_READ)

    def receive(self, source: socket.socket) -> None:
        data = b""
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            data = source.recv(65536)
        if not data:
            self.selector.unregister(source)
        self.delayed.append((time.monotonic() + self.delay_s, source, data))

    def forward(self, source: socket.socket, data: bytes) -> None:
        if source not in self.peers:
            return
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            if data:
                if not self.silent:
                    self.peers[source].sendall(data)
                return
        self.close(source)

    def close(self, one: socket.socket) -> None:
        for end in (one, self.peers[one]):
            if end in self.selector.get_map():
                self.selector.unregister(end)
            del self.peers[end]
            end.close()

    def stop(self) -> None:
        self.stopped = True
        self.join(SEND_TIMEOUT_S)
