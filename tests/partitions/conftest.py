"""The files `test_*` run on plain PostgreSQL or on Citus, and `citus_*` only there. Each test has servers of its own."""

import tempfile

import pytest

pytest.register_assert_rewrite("bank_units")

from bank_units import Shop

from testbed.stores.partitions import server_for_partitions


@pytest.fixture
def shop():
    """Its database is empty, and not converted."""
    with (
        server_for_partitions("fsync=off") as server,
        tempfile.TemporaryDirectory(prefix="leasehold-") as folder,
        Shop(folder, server) as shop,
    ):
        yield shop
        shop.print_logs(15)
