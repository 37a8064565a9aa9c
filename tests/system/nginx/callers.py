"""Callers that send exactly what a test tells them to, in HTTP/1.0, HTTP/1.1 and cleartext HTTP/2."""

import abc
import collections
import contextlib
import enum
import http.client
import select
import socket
import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import h2.config
import h2.connection
import h2.events

from testbed.waiting import PATIENCE

HOST = "shop.example"
# Seconds for which a caller waits for one read. The slowest answer takes 60.
READ_TIMEOUT = 60 + PATIENCE
# Of HTTP/2: the size of a frame's header, and the type of the frame that announces the end of a connection.
FRAME_HEADER_BYTES = 9
GOAWAY = 7

Headers = Sequence[tuple[str, str]]


class Protocol(enum.StrEnum):
    HTTP_1_0 = "1.0"
    HTTP_1_1 = "1.1"
    HTTP_2 = "2"


@dataclass(frozen=True)
class Request:
    target: str = "/answer"
    method: str = "GET"
    headers: Headers = ()
    body: bytes | None = None
    # Without a length, HTTP/1.1 sends the body in chunks. HTTP/1.0 cannot send it.
    has_length: bool = True


@dataclass(frozen=True)
class Head:
    status: int
    # The names are in lower case.
    headers: Headers


class Broken(Exception):
    """The protocol has told the caller that the answer is incomplete."""


class Caller(abc.ABC):
    """One connection, with one request at a time. `record` is the name of the application's record of that request."""

    def __init__(self, address: str, source: str = "") -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), READ_TIMEOUT, (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.record = ""

    def send(self, request: Request) -> None:
        self.begin(request)
        if request.body is not None:
            self.send_body(request.body, is_last=True)

    def begin(self, request: Request) -> None:
        """Sends the head, and nothing of the body."""
        self.record = uuid.uuid4().hex
        headers = [*request.headers, ("X-Record", self.record)]
        if request.body is not None and request.has_length:
            headers.append(("Content-Length", str(len(request.body))))

        self.send_head(request, headers)

    def read_rest(self) -> bytes:
        return b"".join(iter(self.read_part, b""))

    def ask(self, request: Request) -> int:
        """Reads the whole answer, and returns its status."""
        self.send(request)
        head = self.read_head()
        self.read_rest()
        return head.status

    def ending(self) -> str:
        """Reads the rest of the body, and says whether it looks `complete` or `broken`."""
        try:
            self.read_rest()
        except Broken:
            return "broken"

        return "complete"

    def is_closed(self) -> bool:
        """Whether the server has closed or reset the connection. It reads nothing."""
        poller = select.poll()
        poller.register(self.socket, select.POLLRDHUP)
        return bool(poller.poll(0))

    def close(self) -> None:
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @abc.abstractmethod
    def send_head(self, request: Request, headers: Headers) -> None: ...

    @abc.abstractmethod
    def send_body(self, part: bytes, *, is_last: bool) -> None: ...

    @abc.abstractmethod
    def read_head(self) -> Head: ...

    @abc.abstractmethod
    def read_part(self) -> bytes:
        """The next bytes of the body, or none at its end. Raises `Broken`."""


class Http1Caller(Caller):
    def __init__(self, address: str, protocol: Protocol, source: str = "") -> None:
        super().__init__(address, source)
        self.protocol = protocol
        self.request = Request()
        self.response: http.client.HTTPResponse | None = None

    def send_head(self, request: Request, headers: Headers) -> None:
        self.request = request
        lines = [f"{request.method} {request.target} HTTP/{self.protocol}", f"Host: {HOST}"]
        lines += [f"{name}: {value}" for name, value in headers]
        if not request.has_length:
            lines.append("Transfer-Encoding: chunked")

        self.socket.sendall("\r\n".join([*lines, "", ""]).encode("latin-1"))

    def send_body(self, part: bytes, *, is_last: bool) -> None:
        if not self.request.has_length:
            part = b"%x\r\n%s\r\n" % (len(part), part)
            if is_last:
                part += b"0\r\n\r\n"

        self.socket.sendall(part)

    def read_head(self) -> Head:
        self.response = http.client.HTTPResponse(self.socket, method=self.request.method)
        try:
            self.response.begin()
        except ConnectionError as error:
            raise Broken from error

        return Head(self.response.status, [(name.lower(), value) for name, value in self.response.getheaders()])

    def read_part(self) -> bytes:
        assert self.response is not None
        try:
            part = self.response.read1()
        except (ConnectionError, http.client.IncompleteRead) as error:
            raise Broken from error

        if not part and self.response.length:
            raise Broken

        return part

    def close(self) -> None:
        # The socket stays open for as long as the response is.
        if self.response is not None:
            self.response.close()

        super().close()


class Http2Caller(Caller):
    def __init__(self, address: str, source: str = "") -> None:
        super().__init__(address, source)
        self.connection = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="latin-1"))
        self.connection.initiate_connection()
        self.stream = 0
        # What has arrived for the request and has not been read.
        self.events: collections.deque[h2.events.Event] = collections.deque()

    def send_head(self, request: Request, headers: Headers) -> None:
        self.stream = self.connection.get_next_available_stream_id()
        self.events.clear()

        start = [(":method", request.method), (":scheme", "http"), (":authority", HOST), (":path", request.target)]
        fields = [(name.lower().encode(), value.encode("latin-1")) for name, value in (*start, *headers)]
        self.connection.send_headers(self.stream, fields, end_stream=request.body is None)
        self.flush()

    def send_body(self, part: bytes, *, is_last: bool) -> None:
        """Gives up if the server answers before it has the body."""
        while part and not self.events:
            size = min(self.connection.local_flow_control_window(self.stream), self.connection.max_outbound_frame_size)
            if size == 0:
                self.receive()
                continue

            self.connection.send_data(self.stream, part[:size])
            self.flush()
            part = part[size:]

        if is_last and not part:
            self.connection.end_stream(self.stream)
            self.flush()

    def read_head(self) -> Head:
        event = self.next_event()
        assert isinstance(event, h2.events.ResponseReceived), event

        (_, status), *headers = event.headers
        return Head(int(status), headers)

    def read_part(self) -> bytes:
        while isinstance(event := self.next_event(), h2.events.DataReceived):
            if event.data:
                return event.data

        assert isinstance(event, h2.events.StreamEnded), event
        return b""

    def next_event(self) -> h2.events.Event:
        while not self.events:
            self.receive()

        event = self.events.popleft()
        if isinstance(event, h2.events.StreamReset):
            raise Broken

        return event

    def receive(self) -> None:
        """Reads one frame."""
        header = self.read_exactly(FRAME_HEADER_BYTES)
        payload = self.read_exactly(int.from_bytes(header[:3]))

        # A request that is under way may finish after a GOAWAY, but h2 would refuse its frames.
        if header[3] == GOAWAY:
            return

        kept = (h2.events.ResponseReceived, h2.events.DataReceived, h2.events.StreamEnded, h2.events.StreamReset)
        for event in self.connection.receive_data(header + payload):
            if isinstance(event, h2.events.DataReceived):
                self.connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            if isinstance(event, kept) and event.stream_id == self.stream:
                self.events.append(event)

        # If the server has closed the connection, the next read says so.
        with contextlib.suppress(ConnectionError):
            self.flush()

    def read_exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            try:
                part = self.socket.recv(count - len(data))
            except ConnectionError as error:
                raise Broken from error

            if not part:
                raise Broken
            data += part

        return data

    def flush(self) -> None:
        self.socket.sendall(self.connection.data_to_send())
