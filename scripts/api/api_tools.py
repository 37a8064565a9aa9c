"""What the lists of the three languages share."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CARGO = os.environ.get("CARGO", "cargo")
# scripts/api.sh installs these.
TOOLS = ROOT / "target/api-tools"
LINES = ROOT / "target/api-lines/debug/api-lines"
# The first `cargo doc` checks every dependency.
TIMEOUT_SECONDS = 3600


class CheckError(Exception):
    """The check could not be made."""


def run(*command: str | Path, cwd: Path = ROOT, env: Mapping[str, str] | None = None) -> str:
    done = subprocess.run(
        command, cwd=cwd, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    if done.returncode != 0:
        raise CheckError(f"{done.stdout}{done.stderr}`{' '.join(map(str, command))}` failed in {cwd}")
    return done.stdout
