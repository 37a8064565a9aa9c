"""Prints one JSON line: the worst time of 20 from `kill -9` of a Python application until another serves its shards.

The lease and all options are the defaults. Run it with target/python/bin/python; BIN names the folder of the binaries.
"""

import json
import tempfile
import time
from pathlib import Path

from system.clients.world import World
from testbed.waiting import wait_for

ROUNDS = 20
SHARDS = 16
LEASE = 60
DEFAULTS = {"grace": None, "stall_timeout": None}


def worst_time(world: World) -> float:
    world.cluster(SHARDS, "store.url=sqlite:manager.db", lease=LEASE)
    survivor = world.start("survivor", {"probe": False}, **DEFAULTS)
    times = []
    for _ in range(ROUNDS):
        victim = world.start("victim", {"probe": False}, **DEFAULTS)
        wait_for("the victim to settle", lambda victim=victim: victim.ask("state")["settled"])
        shards = victim.holds(SHARDS // 2)
        killed = time.monotonic()
        victim.kill()
        survivor.holds(SHARDS)
        assert all(
            "epoch" in answer for answer in map(survivor.reply, [survivor.send("enter", shard=it) for it in shards])
        )
        times.append(time.monotonic() - killed)
    assert world.journal.violations(world.killed) == []
    return max(times)


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, World(Path(folder), "python") as world:
        print(json.dumps({"value": round(worst_time(world), 3), "baseline": LEASE}))


if __name__ == "__main__":
    main()
