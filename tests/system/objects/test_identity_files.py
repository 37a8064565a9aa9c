"""An executor has an identity file without being told where. The lease is far longer than a test's patience."""

import pytest

from system.objects.cluster import SHARDS, Cluster


@pytest.mark.only("rust")  # The tests of the packages cover the holder's file.
def test_a1_a_restart_after_a_kill_frees_the_shards_without_an_option(fresh: Cluster) -> None:
    killed = fresh.boot()
    killed.kill()
    killed.exit_code()

    fresh.app(name=killed.name).holds(SHARDS)
