"""A relay before a test's PostgreSQL that delays or withholds a chosen statement, or delays or loses its answer."""

import contextlib
import select
import socket
import socketserver
import threading
from dataclasses import dataclass, field
from typing import Literal

from testbed.waiting import PATIENCE, wait_for

POLL = 0.05
QUERY, PARSE, BIND, SYNC, READY, ERROR = b"Q", b"P", b"B", b"S", b"Z", b"E"

Mode = Literal["delay", "withhold", "delay answer", "lose answer", "ignore", "withhold query", "lose query's answer"]
# These modes look for their marker in a query without parameters, such as COMMIT.
QUERY_MODES = ("withhold query", "lose query's answer")


def receive(source: socket.socket, count: int) -> bytes:
    data = bytearray()
    while len(data) < count:
        if not (part := source.recv(count - len(data))):
            raise ConnectionResetError
        data += part
    return bytes(data)


def read_message(source: socket.socket, header_bytes: int = 5) -> bytes:
    header = receive(source, header_bytes)
    return header + receive(source, int.from_bytes(header[-4:]) - 4)


def read_through(source: socket.socket, last_type: bytes) -> list[bytes]:
    messages = [read_message(source)]
    while not messages[-1].startswith(last_type):
        messages.append(read_message(source))
    return messages


@dataclass
class Fault:
    """Hits the next statement that has `marker` in its parameters.

    `delay` passes it on once `resume` is set. `ignore` never does, and looks for the marker in the SQL instead.
    `delay answer` runs it at once, and passes its answer on once `resume` is set. The other modes close its
    connection. With `outage`, the database is away from that moment.
    """

    mode: Mode
    marker: str
    outage: bool = False
    hit: threading.Event = field(default_factory=threading.Event)
    resume: threading.Event = field(default_factory=threading.Event)
    # What another session needs to run the statement: the startup message, the settings, then the rest.
    recording: tuple[bytes, ...] = ()

    def hits(self, message: bytes) -> bool:
        if self.mode in QUERY_MODES:
            return message.startswith(QUERY) and self.marker.encode() in message
        return message.startswith((QUERY, PARSE) if self.mode == "ignore" else BIND) and self.marker.encode() in message

    def wait(self) -> None:
        assert self.hit.wait(PATIENCE), f"no statement had {self.marker}"


class Session(socketserver.BaseRequestHandler):
    server: "PostgresRelay"

    def handle(self) -> None:
        if self.server.away:
            return
        self.server.sessions.add(self)
        # Either side may be killed at any time.
        with contextlib.suppress(ConnectionError), self.server.connect() as self.database:
            for end in (self.request, self.database):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            self.startup = [read_message(self.request, header_bytes=4)]
            self.prepared: dict[bytes, bytes] = {}
            self.database.sendall(self.startup[0])
            while not self.server.away:
                readable = select.select([self.request, self.database], [], [], POLL)[0]
                if self.database in readable:
                    # Not whole messages: the end of a large row comes only after the client's Sync.
                    if not (part := self.database.recv(1 << 16)):
                        return
                    self.request.sendall(part)
                elif readable:
                    self.forward(read_message(self.request))

    def finish(self) -> None:
        self.server.sessions.discard(self)

    def forward(self, message: bytes) -> None:
        if message.startswith(QUERY) and message[5:].startswith(b"SET "):
            self.startup.append(message)
        if message.startswith(PARSE):
            self.prepared[message[5:].split(b"\0", 1)[0]] = message
        if not (fault := self.server.take_fault(message)):
            self.database.sendall(message)
        elif fault.mode == "ignore":
            fault.hit.set()
            wait_for("the relay to close", lambda: self.server.away)
        elif fault.mode in QUERY_MODES:
            self.cut_query(fault, message)
        else:
            self.disturb(fault, message + b"".join(read_through(self.request, SYNC)))

    def cut_query(self, fault: Fault, query: bytes) -> None:
        if fault.mode == "lose query's answer":
            self.database.sendall(query)
            read_through(self.database, READY)
        fault.hit.set()
        raise ConnectionAbortedError

    def disturb(self, fault: Fault, statement: bytes) -> None:
        fault.recording = (*self.startup, self.prepared[statement[5:].split(b"\0", 2)[1]] + statement)
        answers = []
        if fault.mode in ("delay answer", "lose answer"):
            self.database.sendall(statement)
            answers = read_through(self.database, READY)
        if fault.outage:
            self.server.away = True
            wait_for("the other sessions to close", lambda: self.server.sessions == {self})
        fault.hit.set()
        if fault.mode not in ("delay", "delay answer"):
            raise ConnectionAbortedError
        fault.resume.wait(PATIENCE)
        if fault.mode == "delay":
            self.database.sendall(statement)
        else:
            self.request.sendall(b"".join(answers))


class PostgresRelay(socketserver.ThreadingTCPServer):
    """While `away`, it closes every connection. Clients must not ask for TLS."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, database_port: int) -> None:
        super().__init__(("127.0.0.1", 0), Session)
        self.database_port, self.port = database_port, self.server_address[1]
        self.away = False
        self.sessions: set[Session] = set()
        self.fault: Fault | None = None
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(POLL,), daemon=True).start()

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.database_port), PATIENCE)

    def plan(self, mode: Mode, marker: str, *, outage: bool = False) -> Fault:
        self.fault = fault = Fault(mode, marker, outage)
        return fault

    def take_fault(self, message: bytes) -> Fault | None:
        with self.lock:
            if (fault := self.fault) and fault.hits(message):
                self.fault = None
                return fault
        return None

    def deliver(self, fault: Fault) -> list[bytes]:
        """Runs a withheld statement, and returns the database's errors.

        It uses a new session, as a pooler may. So ending the sender's session does not stop it.
        """
        fault.wait()
        answers = []
        with self.connect() as database:
            for part in fault.recording:
                database.sendall(part)
                answers += read_through(database, READY)
        return [it for it in answers if it.startswith(ERROR)]

    def go_away(self) -> None:
        self.away = True
        wait_for("the sessions to close", lambda: not self.sessions)

    def close(self) -> None:
        self.away = True
        self.shutdown()
        self.server_close()
