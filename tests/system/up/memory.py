"""Measures `up_rss_mib` for `make bench`, and prints it as one JSON line. The baseline is the application's holder.

Run it with target/python/bin/python; BIN names the folder of the binaries. tests/bench/figure.rs has the bound.
"""

import json
import re
import statistics
import tempfile
import time
from pathlib import Path

from system.up.programs import APP, KEY, visit
from testbed.clusters.units import SHARDS, LocalUnits
from testbed.stores.postgres import postgres_server, postgres_url

ROUNDS = 3
# Long enough for renewals, probes and passes of balancing.
IDLE_S = 10


def resident_mib(pid):
    return int(re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def measure(store):
    """Of the unit, and of the holder."""
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, LocalUnits(folder, store, shards=SHARDS) as units:
        units.await_start(unit := units.up("unit", *KEY, *APP))
        assert visit(unit.public, "ann") == 1
        time.sleep(IDLE_S)
        [holder] = unit.application().children()
        return resident_mib(unit.pid), resident_mib(holder)


def main():
    with postgres_server() as server:
        rounds = [measure(postgres_url(server.port, server.create_database())) for _ in range(ROUNDS)]
    unit, holder = (round(statistics.median(it), 1) for it in zip(*rounds, strict=True))
    print(json.dumps({"value": unit, "baseline": holder}))


if __name__ == "__main__":
    main()
