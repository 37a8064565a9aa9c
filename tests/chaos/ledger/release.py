"""The ledger on the binaries and packages of this checkout, or of the last release."""

import os
import shlex
from pathlib import Path
from typing import NamedTuple

from testbed.checks import Failed
from testbed.paths import NODE, PYTHON, ROOT
from testbed.releases import released_packages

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
    """Without a commit, the packages are those of this checkout."""
    present = Release(Path(binaries).resolve(), HERE / "service.py", ROOT / "clients/typescript")
    if not (present.bin / "shard-manager").is_file():
        raise Failed(f"{present.bin} has no shard-manager; name a folder with the binaries of {commit or 'this checkout'}")
    if commit is None:
        return present

    folder = released_packages(commit)
    old = Release(present.bin, folder / "python/src" / present.program.name, folder / "typescript")
    # Another run may be using the program, so it is replaced in one step.
    draft = folder / f"draft-{os.getpid()}"
    draft.write_text(present.program.read_text())
    draft.replace(old.program)
    return old
