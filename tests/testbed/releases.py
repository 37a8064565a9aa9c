"""The Python and TypeScript packages of the last release."""

import fcntl
from pathlib import Path

from testbed.commands import run
from testbed.paths import ROOT

NODE_MODULES = ROOT / "clients/typescript/node_modules"


def compile_typescript(project: Path) -> None:
    """Types are not checked, because the dependencies are those of this checkout."""
    run("scripts/node-env.sh", NODE_MODULES / ".bin/tsc", "--noCheck", "-p", project)


def released_packages(commit: str) -> Path:
    """A copy of that commit's folder `clients`. It is built once, and kept under target."""
    folder = ROOT / f"target/releases/{commit}-packages"
    folder.mkdir(parents=True, exist_ok=True)

    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "built").exists():
            run("git", "archive", "--output", folder / "source.tar", f"{commit}:clients")
            run("tar", "-xf", "source.tar", cwd=folder)
            run("ln", "-sf", NODE_MODULES, folder / "typescript")
            compile_typescript(folder / "typescript")
            (folder / "built").touch()
    return folder
