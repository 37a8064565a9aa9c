"""Runs `shard-executor testkit`, which all testkits of this process share.

The child acts only while it answers a request, and the caller blocks meanwhile. So no test depends on how the two
processes are scheduled.
"""

import atexit
import json
import os
import socket
import subprocess
import threading
from collections import deque

from .._core.channel import Message
from .._core.errors import LeaseholdError
from .._core.process import find_executor
from .._objects.values.json import from_json

READ_BYTES = 64 * 1024
# A request waits for no timer, so a child that is silent for this long hangs.
ANSWER_WITHIN_S = 60


class SharedProcess:
    """One child process. Any thread may use it."""

    def __init__(self) -> None:
        self._program = find_executor()
        # Unlike a pipe, a socket has a timeout.
        self._socket, childs_end = socket.socketpair()
        self._socket.settimeout(ANSWER_WITHIN_S)
        try:
            # In a session of its own, it survives a Ctrl-C in a debugger. It ends when its input does.
            self._child = subprocess.Popen(
                [self._program, "testkit"], stdin=childs_end.fileno(), stdout=childs_end.fileno(), start_new_session=True
            )
        except OSError as error:
            self._socket.close()
            raise LeaseholdError("FAILED", f"cannot start {self._program}: {error}") from error
        finally:
            childs_end.close()

        self._lock = threading.Lock()
        self._has_answered = False
        # Why no more requests can be made.
        self.why_ended: str | None = None
        # The clusters that the next request closes. The garbage collector adds them, so that must take no lock.
        self.closed: deque[int] = deque()
        atexit.register(self.end, "this process is exiting")

    def exchange(self, request: Message) -> Message:
        """Blocks until the response has come. Raises `LeaseholdError` if the child has ended, or does not answer."""
        with self._lock:
            if self.why_ended is None:
                closed = [self.closed.popleft() for _ in range(len(self.closed))]
                line = json.dumps(request | {"closed": closed}) + "\n"
                try:
                    response = self._round_trip(line.encode())
                except (ConnectionError, EOFError):
                    self.end(self._describe_exit())
                except TimeoutError:
                    self.end(f"`{self._program} testkit` has not answered for {ANSWER_WITHIN_S} s, and was killed")
                except BaseException:
                    # The next request would get the response to this one.
                    self.end("a request to the testkit's holder was interrupted")
                    raise
                else:
                    self._has_answered = True
                    return response
        raise LeaseholdError("FAILED", str(self.why_ended))

    def _round_trip(self, line: bytes) -> Message:
        self._socket.sendall(line)

        received = bytearray()
        while not received.endswith(b"\n"):
            part = self._socket.recv(READ_BYTES)
            if not part:
                raise EOFError
            received += part
        response: Message = from_json(received.decode())
        return response

    def _describe_exit(self) -> str:
        why = f"`{self._program} testkit` ended with {self._child.wait()}"
        if self._has_answered:
            return f"{why}; see its output"
        return f"{why} at its start; the testkit needs the shard-executor of this package's release"

    def end(self, why: str) -> None:
        if self.why_ended is None:
            self.why_ended = why
            self._socket.close()
            self._child.kill()
            self._child.wait()

    def after_fork(self) -> None:
        """Runs in the forked process, which must leave the child to its parent."""
        self._lock = threading.Lock()
        # Here `poll` finds no such child, and so takes it for ended. `end` then sends no signal.
        self._child.poll()
        self.end("this process was forked from the one that began the testkit; make a new testkit after the fork")


_shared: SharedProcess | None = None
_starting = threading.Lock()


def shared_process() -> SharedProcess:
    """Starts the child if none runs. Raises `LeaseholdError` if there is no binary."""
    global _shared
    with _starting:
        if _shared is None or _shared.why_ended is not None:
            _shared = SharedProcess()
        return _shared


def _after_fork() -> None:
    global _starting
    _starting = threading.Lock()
    if _shared is not None:
        _shared.after_fork()


if hasattr(os, "register_at_fork"):  # Windows has no fork.
    os.register_at_fork(after_in_child=_after_fork)
