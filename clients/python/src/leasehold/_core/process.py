"""Runs the holder as a child process.

The holder listens on a Unix socket in a private temporary folder. It is restarted when it ends, with a growing pause,
and killed when it has been silent for too long.
"""

import asyncio
import functools
import logging
import os
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Callable
from importlib import metadata
from pathlib import Path

from .clock import now
from .errors import LeaseholdError

log = logging.getLogger("leasehold")

# A socket's path must fit 104 bytes on macOS, and 108 on Linux.
MAX_FOLDER_BYTES = 88
MIN_PAUSE_S = 0.05
MAX_PAUSE_S = 5.0
# A holder that has lived this long is restarted without a pause.
STABLE_S = 10.0
STOP_S = 5.0
POLL_S = 0.01
# A holder answers every second, so one that is silent for this long is frozen.
FROZEN_S = 5.0
# A new holder gets longer, because it may be slow to start.
FROZEN_AT_START_S = 20.0
WATCH_S = 0.25


def find_executor() -> str:
    """The path of `shard-executor`: from LEASEHOLD_EXECUTOR, else from the wheel, else from PATH."""
    if chosen := os.environ.get("LEASEHOLD_EXECUTOR", "").strip():
        if not (os.path.isfile(chosen) and os.access(chosen, os.X_OK)):
            raise LeaseholdError("FAILED", f"LEASEHOLD_EXECUTOR is {chosen}, which is not an executable file")
        return os.path.abspath(chosen)
    if found := _from_wheel() or shutil.which("shard-executor"):
        return os.path.abspath(found)
    message = (
        "shard-executor was not found: this installation of leasehold has no binaries. "
        f"Install the wheel for {sysconfig.get_platform()} if there is one, "
        "put shard-executor on PATH, or set LEASEHOLD_EXECUTOR to its path"
    )
    raise LeaseholdError("FAILED", message)


def _from_wheel() -> str | None:
    packages = Path(__file__).parents[2]
    for distribution in metadata.distributions(name="leasehold", path=[str(packages)]):
        for file in distribution.files or ():
            if file.name == "shard-executor" and os.path.isfile(path := str(file.locate())):
                return path
    # `pip install --target` moves the programs without updating its record.
    return shutil.which("shard-executor", path=packages / "bin")


@functools.cache
def _open_alive_file(identity_file: str) -> int:
    """Opens the file whose lock proves that this process still runs.

    Only `shard-manager up` and `dev` create that file, and they check the lock.

    The holder gets the descriptor as its standard input, and locks it. Never close it: a free lock means that this
    process has ended.
    """
    try:
        return os.open(f"{identity_file}.alive", os.O_RDONLY)
    except (OSError, ValueError):  # The holder reports a bad path, and records that there is no lock.
        return subprocess.DEVNULL


class HolderProcess:
    """Starts `shard-executor hold`, and starts it again when it has ended or is frozen."""

    def __init__(self, identity_file: str | None = None) -> None:
        self._program = find_executor()
        self._stdin = _open_alive_file(identity_file) if identity_file else subprocess.DEVNULL
        self._folder = tempfile.mkdtemp(prefix="leasehold-")
        if len(os.fsencode(self._folder)) > MAX_FOLDER_BYTES:
            os.rmdir(self._folder)
            self._folder = tempfile.mkdtemp(prefix="leasehold-", dir="/tmp")
        self.socket = os.path.join(self._folder, "holder.sock")
        self._child: subprocess.Popen[bytes] | None = None
        self._started_at = -STABLE_S
        self._pause = 0.0
        self._silence_left = FROZEN_AT_START_S

    def heard(self) -> None:
        """Notes that the holder has sent something, and so is not frozen."""
        self._silence_left = FROZEN_S

    async def kill_when_frozen(self, may_replace: Callable[[], bool]) -> None:
        """Kills a holder that stays silent, once `may_replace` allows it. This runs until it is cancelled.

        Silence is counted in iterations of this loop and not by the clock, so a pause of this process does not count
        against the holder.
        """
        while True:
            await asyncio.sleep(WATCH_S)
            self._silence_left -= WATCH_S
            if self._silence_left <= 0 and may_replace() and self._child is not None and self.exit_code() is None:
                log.warning("the holder does not answer, and is killed")
                self._child.kill()
                self._silence_left = FROZEN_AT_START_S

    def exit_code(self) -> int | None:
        """`None` unless the holder was started and has ended."""
        return None if self._child is None else self._child.poll()

    def keep_running(self) -> None:
        """Starts a holder if none runs and the last start is long enough ago."""
        if self._child is not None:
            lived = now() - self._started_at
            if self.exit_code() is None or lived < self._pause:
                return
            log.warning("the holder ended with %s; starting another", self.exit_code())
            self._pause = 0.0 if lived > STABLE_S else min(max(2 * self._pause, MIN_PAUSE_S), MAX_PAUSE_S)

        self._started_at = now()
        self._silence_left = FROZEN_AT_START_S
        self._make_folder()
        # Not asyncio's subprocess: that kills the child when the loop closes, and the holder must end last.
        self._child = subprocess.Popen(
            [self._program, "hold", "--child", "--socket", self.socket],
            stdin=self._stdin,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )

    def _make_folder(self) -> None:
        os.makedirs(self._folder, mode=0o700, exist_ok=True)
        found = os.lstat(self._folder)
        # The last holder may have removed the folder, and anybody could then take its name.
        if found.st_uid != os.geteuid() or found.st_mode & 0o077:
            raise LeaseholdError("FAILED", f"the holder's folder {self._folder} is no longer private")

    async def stop(self) -> None:
        """Ends the holder and removes its folder.

        If the holder must be killed, its shards move only after its lease has expired.
        """
        child = self._child
        deadline = now() + STOP_S
        try:
            if child is not None:
                child.terminate()
                while child.poll() is None and now() < deadline:
                    await asyncio.sleep(POLL_S)
        finally:
            if child is not None and child.poll() is None:
                log.warning("the holder has not ended, and is killed")
                child.kill()
                child.wait(STOP_S)
            shutil.rmtree(self._folder, ignore_errors=True)
