"""Writes the lines of `objects import`, answers its question, and judges its outcome by SQL."""

import json
import subprocess
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

from testbed.processes import Child
from testbed.stores.sql import Postgres, Sqlite
from testbed.waiting import wait_for

QUESTION = "Type yes to go on"

Line = dict[str, Any]


def time_text(ms: int) -> str:
    return datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def text_of(lines: Iterable[Line]) -> str:
    return "".join(json.dumps(line) + "\n" for line in lines)


def counts(ended: subprocess.CompletedProcess[str]) -> dict[str, int]:
    """Those counts of a command with `--json` that are not 0."""
    assert ended.stdout, ended.stderr
    return {name: count for name, count in json.loads(ended.stdout).items() if type(count) is int and count}


def await_question(operator: Child) -> str:
    """Returns the preview."""
    wait_for("the question", lambda: QUESTION in operator.log.read_text() or operator.must_run())
    return operator.log.read_text()


def agree(operator: Child) -> int:
    """Returns the exit code."""
    operator.popen.stdin.write(b"yes\n")
    operator.popen.stdin.flush()
    return operator.exit_code()


def contents(database: Postgres | Sqlite) -> dict[tuple[str, str], dict[str, Any]]:
    """Every object as one statement of SQL sees it, with its values as text. Tasks count as timers."""
    as_text = "CAST({} AS TEXT)".format
    as_hex = "encode(bytes, 'hex')" if isinstance(database, Postgres) else "lower(hex(bytes))"
    rows = database.sql(
        f"SELECT kind, key, 'row', coalesce({as_text('state')}, {as_hex}), {as_text(database.as_ms('alarm_at'))}, NULL, NULL "
        f"FROM objects UNION ALL SELECT kind, key, 'entries', name, {as_text('number')}, entry_key, {as_text('value')} "
        "FROM entries WHERE name NOT LIKE '#%' "
        f"UNION ALL SELECT l.kind, l.key, 'timers', to_kind || ' ' || to_key || ' ' || method, name, {as_text('args')}, "
        f"{as_text(database.as_ms('due_at'))} FROM messages m JOIN lives l ON l.life = m.life"
    )

    objects: dict[tuple[str, str], dict[str, Any]] = {}
    for kind, key, part, *columns in sorted(rows, key=repr):
        objects.setdefault((kind, key), {}).setdefault(part, []).append(tuple(columns))
    return objects
