"""A value arrives in PostgreSQL as it was given, or is refused by the name of its column (X1)."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest

from system.objects.cluster import Cluster
from system.objects.tables import boot_with_tables, edit, state

ODD = "it's \"odd\"; $1 --"
AWKWARD = "'\"\\ {a,b} $1 %s NULL \\x00 \n\t é 😀 "
ID = "67e55044-10b1-426f-9247-bb680e5fe0c8"
# The field, the value as samples.py takes it, and what asyncpg reads.
ARRIVING = [
    ("text", AWKWARD, AWKWARD),
    ("text", "", ""),
    ("text", "NULL", "NULL"),
    ("short", "äöü😀 ", "äöü😀 "),
    ("odd", AWKWARD, AWKWARD),
    ("flag", True, True),
    ("flag", False, False),
    ("small", -32768, -32768),
    ("big", str(2**63 - 1), 2**63 - 1),
    ("big", str(-(2**63)), -(2**63)),
    ("big", str(2**53 + 1), 2**53 + 1),
    ("ratio", "0.30000000000000004", 0.1 + 0.2),
    ("ratio", "5e-324", 5e-324),
    ("ratio", "1.7976931348623157e308", 1.7976931348623157e308),
    ("price", "-99999999.99", Decimal("-99999999.99")),
    ("exact", "123456789012345678901234567890.123456789", Decimal("123456789012345678901234567890.123456789")),
    ("at", "2030-01-31T23:59:59.123+05:30", datetime(2030, 1, 31, 18, 29, 59, 123_000, UTC)),
    ("day", "2028-02-29", date(2028, 2, 29)),
    ("clock", "23:59:59.999", time(23, 59, 59, 999_000)),
    ("uuid", ID, UUID(ID)),
    ("data", bytes(range(256)).hex(), bytes(range(256))),
    ("data", "", b""),
    ("mood", "sad", "sad"),
    ("words", [AWKWARD, None, "NULL", ""], [AWKWARD, None, "NULL", ""]),
    ("words", [], []),
    ("grid", [[1, None], [3, 4]], [[1, None], [3, 4]]),
    ("doc", {"a": [1.5, None, {"'": '"'}]}, '{"a": [1.5, null, {"\'": "\\""}]}'),
    ("doc", [1, "a"], '[1, "a"]'),
    ("doc", "null", '"null"'),
]
REFUSED = [
    ("text", "a\0b"),
    ("text", 1),
    ("short", "abcde "),
    ("odd", "\0"),
    ("flag", "true"),
    ("small", 32768),
    ("small", 1.5),
    ("big", str(2**63)),
    ("ratio", "NaN"),
    ("ratio", "Infinity"),
    ("price", "1.005"),
    ("price", "100000000"),
    ("clock", "10:00:00.0005"),
    ("clock", "10:00:00+01:00"),
    ("mood", "angry"),
    ("words", ["a\0"]),
    ("words", "{a}"),
    ("grid", [[1], [2, 3]]),
    ("grid", [2**31]),
    ("doc", {"a": "\0"}),
]

pytestmark = pytest.mark.only("postgres")


def column_of(field: str) -> str:
    return ODD if field == "odd" else field


def test_x1_values_arrive_as_they_were_given_in_inserted_and_in_derived_rows(fresh: Cluster) -> None:
    app = boot_with_tables(fresh, ["samples"])
    last_write = "SELECT xmin::text FROM last_samples"

    for field, given, expected in ARRIVING:
        sample = {field: given}
        assert edit(app, AWKWARD, sample=sample, set={"sample": sample}).status == 200, (sample, app.last_error())
        column = column_of(field).replace('"', '""')
        assert fresh.sql(f'DELETE FROM samples RETURNING "{column}"') == [(expected,)]
        assert fresh.sql(f'SELECT person, "{column}" FROM last_samples') == [(AWKWARD, expected)]

        # The stored value must also compare as equal to the given one.
        before = fresh.sql(last_write)
        assert edit(app, AWKWARD).status == 200
        assert fresh.sql(last_write) == before, sample


def test_x1_a_value_that_would_be_changed_is_refused_by_table_and_column(fresh: Cluster) -> None:
    app = boot_with_tables(fresh, ["samples"])

    for field, given in REFUSED:
        assert edit(app, "ann", "block", sample={field: given}).error == (500, "INVALID_STATE"), (field, given)
        said = app.last_error().replace("\\", "")
        assert "samples" in said and column_of(field) in said, (field, given, said)
    assert (state(fresh, "ann"), fresh.sql("SELECT 1 FROM samples")) == (None, [])
