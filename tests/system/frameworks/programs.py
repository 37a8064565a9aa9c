"""The page, its examples, the environments that prepare.sh installs, and a client."""

import os
from pathlib import Path
from typing import Any

from websockets.sync.client import ClientConnection, connect

from testbed.pages import block
from testbed.paths import ROOT
from testbed.waiting import PATIENCE

PAGE = "docs/live/frameworks.md"
EXAMPLES = ROOT / "examples/frameworks"
HERE = Path(__file__).resolve().parent
PYTHON_BIN = ROOT / "target/frameworks/python/bin"
NODE_PROJECT = ROOT / "target/frameworks/node"
KEY = ("--key", "path:/rooms/{key}")


def server_command(name: str) -> str:
    """The page's command line for one of Python's servers. It runs `app:app`."""
    (line,) = (it for it in block(PAGE, "hypercorn app:app").splitlines() if it.startswith(name))
    return line


def in_shell(command: str, folder: Path = HERE) -> tuple[object, ...]:
    """The end of a command line of `up`, for a command of the Python environment."""
    return (*KEY, "--", "env", "-C", folder, f"PATH={PYTHON_BIN}:{os.environ['PATH']}", "sh", "-c", f"exec {command}")


def open_socket(address: str, path: str, **options: Any) -> ClientConnection:
    """Like a browser, it sends no pings."""
    return connect(f"ws://{address}{path}", proxy=None, ping_interval=None, open_timeout=PATIENCE, **options)
