"""The ledger on the binaries and packages of this checkout, or of an earlier release."""

import fcntl
import shlex
from pathlib import Path
from typing import NamedTuple

from testbed.checks import Failed
from testbed.commands import run
from testbed.paths import NODE, PYTHON, ROOT

HERE = Path(__file__).resolve().parent
# How an application is started. `shell` is Python under a shell that stays, and passes no signal on.
STYLES = ("python", "shell", "node")


class Release(NamedTuple):
    bin: Path
    # The Python program. It imports the package that is beside it, if there is one.
    program: Path
    node_package: Path

    def command(self, style: str) -> tuple[object, ...]:
        return {
            "python": (PYTHON, self.program),
            "shell": ("sh", "-c", f"{shlex.join(map(str, (PYTHON, self.program)))}; exit $?"),
            "node": (NODE, HERE / "service.mjs", self.node_package / "dist/index.js"),
        }[style]


def release(binaries: str | Path, commit: str | None = None) -> Release:
    """The packages of a commit are built once, and kept under target."""
    present = Release(Path(binaries).resolve(), HERE / "service.py", ROOT / "clients/typescript")
    if not (present.bin / "shard-manager").is_file():
        raise Failed(f"{present.bin} has no shard-manager; name a folder with the binaries of {commit or 'this checkout'}")
    if commit is None:
        return present
    (folder := ROOT / f"target/releases/{commit}-packages").mkdir(parents=True, exist_ok=True)
    old = Release(present.bin, folder / "python/src" / present.program.name, folder / "typescript")
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not old.program.exists():
            run("git", "archive", "--output", folder / "source.tar", f"{commit}:clients")
            run("tar", "-xf", "source.tar", cwd=folder)
            run("ln", "-sf", present.node_package / "node_modules", old.node_package)
            run("scripts/node-env.sh", old.node_package / "node_modules/.bin/tsc", "--noCheck", "-p", old.node_package)
        # Another run may be using it.
        (draft := folder / "draft").write_text(present.program.read_text())
        draft.replace(old.program)
    return old
