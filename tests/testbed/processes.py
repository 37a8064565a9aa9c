"""Starting, freezing and ending processes. Each is signalled by its id, and ends with its group."""

import collections
import contextlib
import os
import select
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Self

from testbed.checks import Failed
from testbed.priority import pass_priority_to
from testbed.waiting import PATIENCE, wait_for

# How much of a log a failure shows.
LOG_TAIL_CHARACTERS = 2000


def read_of_threads(pid: int, name: str) -> list[str]:
    """The file `name` of each thread in /proc. The process and its threads may end at any moment."""
    try:
        threads = list(Path(f"/proc/{pid}/task").iterdir())
    except (FileNotFoundError, ProcessLookupError):
        return []

    texts = []
    for thread in threads:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            texts.append((thread / name).read_text())
    return texts


def children(pid: int) -> list[int]:
    return [int(child) for text in read_of_threads(pid, "children") for child in text.split()]


def descendants(pid: int) -> list[int]:
    """Parents come before their children."""
    return [it for child in children(pid) for it in (child, *descendants(child))]


def signal_each(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):  # It has ended since.
            os.kill(pid, number)


class Process:
    """A process by its pidfd, so that a signal never reaches a later one with the same id."""

    def __init__(self, pid: int) -> None:
        self.pid, self.fd = pid, os.pidfd_open(pid)

    def signal(self, number: int) -> None:
        signal.pidfd_send_signal(self.fd, number)

    def has_ended(self, within: float = 0) -> bool:
        poller = select.poll()
        poller.register(self.fd, select.POLLIN)
        return bool(poller.poll(within * 1000))

    def thread_states(self) -> set[str]:
        """The letters that `ps` shows."""
        return {stat.rpartition(") ")[2][0] for stat in read_of_threads(self.pid, "stat")}

    def freeze(self, pause: float | None = None) -> float:
        """Returns the time once every thread has stopped. A signal does not wait for that."""
        self.signal(signal.SIGSTOP)
        wait_for(f"process {self.pid} to stop", lambda: self.thread_states() == {"T"}, pause)
        return time.monotonic()

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.signal(signal.SIGKILL)
        if not self.has_ended(within=PATIENCE):
            raise Failed(f"waited in vain for the end of process {self.pid}")

    def children(self) -> list[int]:
        return [] if self.has_ended() else children(self.pid)

    def close(self) -> None:
        """Releases what is left of a process that has ended."""
        os.close(self.fd)


class Child(Process):
    """Starts a process of a group. It has a log and, by default, a session of its own: Ctrl-C reaches only the test."""

    def __init__(
        self,
        group: "Group",
        name: str,
        command: Iterable[object],
        env: dict[str, str] | None = None,
        *,
        stdout: IO[bytes] | None = None,
        own_session: bool = True,
    ) -> None:
        self.group, self.name, self.log = group, name, group.folder / f"{len(group.started)}-{name}.log"
        with self.log.open("ab") as log:
            self.popen = subprocess.Popen(
                [str(word) for word in (*group.launcher(name), *command)],
                cwd=group.folder,
                env=os.environ | group.environment() | (env or {}),
                stdin=subprocess.PIPE,
                stdout=stdout or log,
                stderr=log,
                start_new_session=own_session,
            )
        super().__init__(self.popen.pid)
        group.started.append(self)
        group.processes[name] = self
        group.lives[name] += 1
        pass_priority_to(self.pid)

    def kill(self) -> None:
        self.group.killed.setdefault(self.pid, time.monotonic())
        super().kill()

    def kill_group(self) -> None:
        """Kills its process group, as a supervisor may."""
        self.group.killed[self.pid] = time.monotonic()
        os.killpg(self.pid, signal.SIGKILL)

    def exit_code(self, patience: float = PATIENCE) -> int:
        """Waits for its end."""
        return self.popen.wait(patience)

    def log_tail(self) -> str:
        return self.log.read_text(errors="replace")[-LOG_TAIL_CHARACTERS:]

    def must_run(self) -> None:
        if self.has_ended():
            raise Failed(f"{self.name} ended with {self.exit_code()}; {self.log} ends so:\n{self.log_tail()}")

    def close(self) -> None:
        self.popen.communicate()
        super().close()


class Group:
    """The processes of one test, and the folder in which they work and log."""

    def __init__(self, folder: str | Path) -> None:
        self.folder = Path(folder).absolute()
        self.started: list[Process] = []
        # By name: the latest process, and how many have had that name.
        self.processes: dict[str, Child] = {}
        self.lives: collections.Counter[str] = collections.Counter()
        # When the test killed a process, by its id.
        self.killed: dict[int, float] = {}
        # `end` closes the first before it kills the processes, and the second afterwards.
        self.shutdowns, self.resources = contextlib.ExitStack(), contextlib.ExitStack()

    def host(self, name: str) -> str:
        """The IP address of the process with this name."""
        return "127.0.0.1"

    def on_host(self, name: str | None) -> list[str]:
        """The words before a command that is to run on the machine of that process."""
        return []

    def launcher(self, name: str) -> list[str]:
        """The words before the command of that process itself. They must end in an `exec`, which keeps the id."""
        return self.on_host(name)

    def environment(self) -> dict[str, str]:
        """The variables that each process gets besides the test's own."""
        return {}

    def adopt(self, pid: int) -> Process:
        """A process that one of the group has started."""
        self.started.append(Process(pid))
        return self.started[-1]

    def adopt_children(self, parent: Process) -> list[Process]:
        adopted = []
        for pid in parent.children():
            with contextlib.suppress(ProcessLookupError):  # It has ended since.
                adopted.append(self.adopt(pid))
        return adopted

    def kill_with_children(self, process: Process) -> None:
        """Holders, for one, would outlive their parents.

        All are stopped and listed first. A child may end with its parent, and its own children could then not be found.
        """
        family = [process]
        for member in family:
            with contextlib.suppress(ProcessLookupError):  # It has ended since.
                member.signal(signal.SIGSTOP)
            family += self.adopt_children(member)
        for member in family:
            member.kill()

    def runs(self, name: str) -> bool:
        return not self.processes[name].has_ended()

    def signal(self, name: str, number: int) -> int | None:
        """Signals a process unless it has ended. After SIGKILL or SIGTERM, waits for its exit code."""
        if self.runs(name):
            self.processes[name].signal(number)
        return self.processes[name].exit_code() if number in (signal.SIGKILL, signal.SIGTERM) else None

    def stop(self, name: str, accepted: tuple[int, ...] = (0,)) -> None:
        """Sends SIGTERM. Fails unless the process ends with one of these codes."""
        if (code := self.signal(name, signal.SIGTERM)) not in accepted:
            raise Failed(f"{name} ended with {code} after SIGTERM")

    def end(self) -> None:
        """Kills every process, and those that it has started."""
        with self.resources:
            try:
                self.shutdowns.close()
            finally:
                for process in self.started[:]:
                    self.kill_with_children(process)
                while self.started:
                    self.started.pop().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


@contextlib.contextmanager
def frozen(process: Process) -> Iterator[None]:
    """Stops the process and all its descendants during the block."""
    process.freeze()
    children = descendants(process.pid)
    signal_each(children, signal.SIGSTOP)
    try:
        yield
    finally:
        signal_each([*children, process.pid], signal.SIGCONT)
