"""An export that is imported elsewhere gives equal objects, whatever is killed on the way (X8).

SQL on both databases is the judge. TRANSFER_SEEDS="7 8" tries other seeds.
"""

import os
import random

import pytest

from system.objects.cluster import HOUR_MS, Cluster, Step, note, now_ms, timer
from system.objects.conftest import NewCluster
from system.objects.test_operators import FINE, begin
from system.objects.transfer import transfer
from testbed.calls import answer
from testbed.commands import output, run
from testbed.stores.partitions import DISTRIBUTE
from testbed.transfers import contents, counts
from testbed.waiting import wait_for

SEEDS = [int(it) for it in os.environ.get("TRANSFER_SEEDS", "1").split()]
OBJECTS, LARGE_OBJECTS, OTHER_SHARDS, KILLS = 120, 6, 7, 4
VALUES = (None, 0, -1.5, 2**53 - 1, "", "é🙂\n\u2028\"\\'", "\0", [1, [None]], {"z": 1, "a": {}}, "x" * 20_000)
KEY_STARTS = ("", " ", "é", '"', "a/b\\", "%_", "🙂")


def random_steps(rng: random.Random, key: str, is_large: bool) -> list[Step]:
    later = now_ms() + HOUR_MS + rng.randrange(1000)
    choices = (
        lambda: note(rng.choice(VALUES)),
        lambda: ["remove", "log", "log", rng.randint(1, 3)],
        lambda: ["put", "map", rng.choice(("log", "items")), f"{rng.choice(KEY_STARTS)}k", rng.choice(VALUES)],
        lambda: timer(rng.choice((key, "other")), note(rng.choice(VALUES)), at=later),
        lambda: timer(key, ["add", 1], at=later, name=rng.choice("ab")),
        lambda: ["alarm", later],
    )
    steps = [["add", rng.randint(1, 9)], *(rng.choice(choices)() for _ in range(rng.randrange(8)))]
    return [*steps, ["times", rng.randint(1000, 4000), note("x" * 200)]] if is_large else steps


def fill(rng: random.Random, cluster: Cluster) -> None:
    app = cluster.boot()
    large = set(rng.sample(range(OBJECTS), LARGE_OBJECTS))
    for number in range(OBJECTS):
        key = f"{rng.choice(KEY_STARTS)}{number}"
        app.run(key, *random_steps(rng, key, number in large))
        if number % 10 == 0:
            assert answer(app.send("blob", key, bytes=list(rng.randbytes(rng.choice((1, 30_000)))))).status == 200


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("first", "second"), [("postgres", "sqlite"), ("sqlite", "postgres"), ("postgres", "partitions")])
def test_x8_an_import_elsewhere_gives_equal_objects_and_a_kill_leaves_each_whole(
    new_cluster: NewCluster, first: str, second: str, seed: int
) -> None:
    rng = random.Random(f"{seed} {first} {second}")
    with new_cluster("python", first) as source, new_cluster("node", second.replace("partitions", "postgres")) as target:
        target.resources.callback(target.print_logs, 15)
        fill(rng, source)
        wanted = contents(source.database)
        output(transfer(source, "export", file := source.folder / "all.jsonl"))

        if second == "partitions":
            run(*DISTRIBUTE, target.store)
        target.cluster(OTHER_SHARDS, lease=3)
        app = target.app()
        app.holds(OTHER_SHARDS)
        # Its outcome makes the tables of entries.
        app.run("nobody", ["last", "log"], once="a")

        def stored() -> int:
            return target.sql("SELECT (SELECT count(*) FROM objects) * 100 + (SELECT count(*) FROM stored_entries)")[0][0]

        for kill in range(KILLS):
            goal = stored() + rng.randint(1, 4000)
            operator = begin(target, "import", file, "--concurrency", rng.choice((1, 8)))
            wait_for("progress", lambda goal=goal, operator=operator: stored() >= goal or operator.has_ended(), 0.001)
            operator.kill()
            if kill % 2:
                target.kill_with_children(app)
                app = target.app()
                app.holds(OTHER_SHARDS)

            found = contents(target.database)
            assert found == {name: wanted[name] for name in found}

        assert transfer(target, "import", file).returncode == FINE
        assert contents(target.database) == wanted
        assert counts(transfer(target, "import", file, "--json")) == {"unchanged": len(wanted)}

        versions = "SELECT kind, key, version FROM objects"
        assert sorted(target.sql(versions)) == sorted(source.sql(versions))
        for kind, key in rng.sample(sorted(wanted), 20):
            if kind == "room":
                assert app.run(key, ["add", 0], ["last", "log"]) == source.owner.run(key, ["add", 0], ["last", "log"])
