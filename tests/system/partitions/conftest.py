"""Each test has servers of its own: plain PostgreSQL, or Citus if CITUS names its installation."""

import tempfile

import pytest

pytest.register_assert_rewrite("system.partitions.bank_units")

from system.partitions.bank_units import Shop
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
