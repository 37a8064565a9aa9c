"""Processes of 0.1.5 read and continue the outputs that record their definition. `make test-upgrade-objects` runs this file.

BEFORE_DEFINITIONS_BIN is the folder of that release's binaries. Only the holder stores and reads outputs.
"""

import os
from pathlib import Path

import pytest

from system.objects.cluster import App, Cluster, start
from system.objects.test_outputs import REST, begin, take

pytestmark = [pytest.mark.old_release, pytest.mark.only("python")]


def add_old_spare(cluster: Cluster) -> App:
    current = cluster.bin
    cluster.bin = Path(os.environ["BEFORE_DEFINITIONS_BIN"]).resolve()
    try:
        return cluster.add_spare()
    finally:
        cluster.bin = current


def test_j13_an_output_that_records_its_definition_is_read_in_a_mixed_cluster_and_after_a_rollback(fresh: Cluster) -> None:
    new = fresh.boot()
    old = add_old_spare(fresh)
    new.run("ended", start("talker", "ended"))
    fresh.delivers("ended")

    with fresh.holding("running"):
        reader = begin(new, old, "running")
        assert fresh.move() is old
    assert take(reader, len(REST)) == REST

    for key in ("ended", "running"):
        assert fresh.entries(key, f"#output:{fresh.entries(key, '#outputs')[0][1]}")[0][1] == "talker"
        for app in (old, new):
            assert take(app.follow(key, output=key), 1 + len(REST)) == ["begun 1", *REST]
