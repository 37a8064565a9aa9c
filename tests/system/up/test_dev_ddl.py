"""`dev --ddl` makes the user's tables before the application starts (X6)."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from system.up.test_dev import Dev
from testbed.paths import PYTHON
from testbed.stores.postgres import PROGRAMS, PostgresServer, postgres_url, psql

USAGE, BAD_CONFIGURATION = 64, 78
DDL = "-- Größe\nCREATE TABLE IF NOT EXISTS starts (note TEXT);\nINSERT INTO starts VALUES ('größer');\n"
# An application that only tells its database, and ends. That ends `dev` too.
APP = ("--copies", "1", "--", PYTHON, "-c", "import os; print('found', os.environ['LEASEHOLD_STORE'])")


@pytest.fixture
def dev(folder: str) -> Iterator[Dev]:
    with Dev(folder) as dev:
        yield dev


def run_with(dev: Dev, ddl: bytes, *flags: object) -> tuple[int, str]:
    """The exit code and the output of a `dev` whose data is kept."""
    file = Path(dev.folder, "tables.sql")
    file.write_bytes(ddl)
    process = dev.launch("--keep", Path(dev.folder, "data"), "--ddl", file, *flags, *APP)
    return process.exit_code(), process.log.read_text()


def test_x6_the_file_runs_at_each_start_however_it_was_saved_and_the_application_is_told_its_database(dev: Dev) -> None:
    database = Path(dev.folder, "data/objects.db")
    for ddl in (DDL.encode("utf-8-sig"), DDL.replace("\n", "\r\n").encode("utf-16"), f"BEGIN; {DDL}".encode()):
        assert f"found sqlite:{database}\n" in run_with(dev, ddl)[1]

    with closing(sqlite3.connect(database)) as connection:
        assert connection.execute("SELECT note FROM starts").fetchall() == [("größer",)] * 3


@pytest.mark.parametrize(
    ("ddl", "code", "cause"),
    [
        (DDL.encode("latin-1"), USAGE, "line 1 is not UTF-8"),
        (b"CREATE TABEL a (b TEXT);", BAD_CONFIGURATION, 'near "TABEL"'),
        (b"CREATE TABLE messages (text TEXT);", BAD_CONFIGURATION, "Leasehold has a table named messages"),
    ],
)
def test_x6_a_bad_file_is_named_with_the_cause_and_no_application_starts(
    dev: Dev, ddl: bytes, code: int, cause: str
) -> None:
    ended, output = run_with(dev, ddl)
    assert ended == code and "tables.sql: " in output and cause in output and "found" not in output, output


def test_x6_on_postgresql_the_tables_are_made_in_public_and_an_error_names_its_line(
    dev: Dev, server: PostgresServer
) -> None:
    store = postgres_url(server.port, server.create_database())
    code, output = run_with(dev, f"{DDL}CREATE TABLE a (b TXET);".encode(), "--store", store)
    assert code == BAD_CONFIGURATION and "tables.sql: line 4: " in output and "txet" in output, output

    assert f"found {store}\n" in run_with(dev, DDL.encode(), "--store", store)[1]
    assert psql([PROGRAMS / "psql", store], "SELECT count(*) FROM public.starts") == "1"
