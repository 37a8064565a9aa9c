"""What differs between the applications: their programs, their keys and their tables."""

import sys
from dataclasses import dataclass
from pathlib import Path

from testbed.paths import ROOT

HERE = Path(__file__).resolve().parent
PROJECT = ROOT / "target/apps/node"
NODE = PROJECT / "bin/node"


@dataclass(frozen=True)
class Application:
    name: str
    server: tuple[str | Path, ...]
    clients: tuple[str | Path, ...]
    route_key: str
    # The table of epochs that each write checks.
    fence: str
    # A query with one row for each run of a POST.
    posts: str
    stores_before_acknowledging: bool = True
    # The path that makes a key, if clients cannot choose their own.
    create: str | None = None

    def __str__(self) -> str:
        return self.name


HOCUSPOCUS = Application(
    "hocuspocus",
    server=(NODE, PROJECT / "build/documents.js"),
    clients=(NODE, PROJECT / "documents-clients.mjs"),
    route_key="path:/documents/{key}",
    fence="shard_owner",
    posts="SELECT title FROM document WHERE title <> 'Untitled'",
    stores_before_acknowledging=False,
    create="/documents",
)
SOCKET_IO = Application(
    "socket.io",
    server=(NODE, PROJECT / "build/chat.js"),
    clients=(NODE, PROJECT / "chat-clients.mjs"),
    route_key="query:room",
    fence="shard_owner",
    posts="SELECT url FROM chat_post",
)
MCP = Application(
    "mcp",
    server=(sys.executable, "-B", ROOT / "examples/applications/notebooks.py"),
    clients=(sys.executable, "-B", HERE / "notebooks_clients.py"),
    route_key="path:/notebooks/{key}",
    fence="note_shard",
    posts="SELECT title FROM note",
)
