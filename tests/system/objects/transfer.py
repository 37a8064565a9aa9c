"""What the tests of export, import and restore share."""

import json
import subprocess
from collections.abc import Iterable
from pathlib import Path

from system.objects.cluster import Cluster
from system.objects.test_operators import command
from testbed.commands import attempt, output
from testbed.transfers import Line, text_of
from testbed.waiting import PATIENCE


def room(key: str, n: int = 1, **fields: object) -> Line:
    return {"kind": "room", "key": key, "state": {"n": n}, **fields}


def logged(key: str, number: int, value: object) -> Line:
    return {"kind": "room", "key": key, "log": "log", "number": number, "value": value}


def save(cluster: Cluster, content: str | bytes) -> Path:
    file = cluster.folder / f"lines-{next(cluster.numbers)}.jsonl"
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return file


def transfer(cluster: Cluster, *words: object, answer: str = "") -> subprocess.CompletedProcess[str]:
    return attempt(*command(cluster, words, PATIENCE), stdin=answer)


def import_lines(cluster: Cluster, lines: Iterable[Line], *flags: str) -> subprocess.CompletedProcess[str]:
    return transfer(cluster, "import", save(cluster, text_of(lines)), *flags)


def export(cluster: Cluster, *flags: object) -> list[Line]:
    return [json.loads(line) for line in output(transfer(cluster, "export", "-", *flags)).split("\n")[:-1]]
