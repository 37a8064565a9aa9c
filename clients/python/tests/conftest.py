"""Gives the testkit the checkout's `shard-executor`, unless LEASEHOLD_EXECUTOR names another."""

import os

from testbed.paths import BIN

os.environ.setdefault("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
