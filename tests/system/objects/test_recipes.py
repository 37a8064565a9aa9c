"""The recipe for a query by a field, as docs/objects/messages.md has it."""

import json
import random
import re

import pytest

from system.objects.cluster import SHARDS
from system.objects.test_manual import EXECUTOR, PACKAGE, build, samples, script
from testbed.pages import block
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for

pytestmark = pytest.mark.only("python", "node", "postgres")

PAGE = "docs/objects/messages.md"
# `samples` leaves out TypeScript's imports, and `build` adds all but these.
IMPORTS = {
    "python": "import json, os\n",
    "node": 'import pg from "pg";\n',
}
# Sets the statuses in CHANGES, and then prints each page of paid orders.
WORKER = {
    "python": """
await leasehold.connect(os.environ["MANAGERS"], kinds=[orders], store=os.environ["STORE"]).__aenter__()
for key, status in json.loads(os.environ["CHANGES"]):
    try:
        await set_status.call(key, status)
    except leasehold.ObjectError as error:
        print("failed", key, error.code)
pool = await asyncpg.create_pool(os.environ["STORE"], min_size=1)
page = await orders_with(pool, "paid")
while page:
    print("page", json.dumps(page))
    page = await orders_with(pool, "paid", page[-1])
""",
    "node": """
await connect(process.env.MANAGERS!, { kinds: [orders], store: process.env.STORE! });
for (const [key, status] of JSON.parse(process.env.CHANGES!)) {
  await setStatus.call(key, status).catch((error) => console.log("failed", key, error.code));
}
const pool = new pg.Pool({ connectionString: process.env.STORE });
for (let page = await ordersWith(pool, "paid"); page.length > 0; page = await ordersWith(pool, "paid", page.at(-1))) {
  console.log("page", JSON.stringify(page));
}
""",
}
JOIN = {
    "python": """
shards = leasehold.join(os.environ["MANAGERS"], address="127.0.0.1:{port}", store=os.environ["STORE"], kinds=[orders])
app.add_middleware(ShardMiddleware, shards=shards)
""",
    "node": """
const options = {{ address: "127.0.0.1:{port}", store: process.env.STORE!, kinds: [orders] }};
new ShardMiddleware(await join(process.env.MANAGERS!, options)).attach(server);
""",
}


class Service:
    """An executor with the recipe's orders, and a worker."""

    def __init__(self, cluster, language):
        (self.orders,) = samples("recipes", language, "A query by a field")
        port = free_port()
        definitions = IMPORTS[language] + self.orders
        programs = {
            "executor": definitions + EXECUTOR[language].format(join=JOIN[language].format(port=port), port=port),
            "worker": definitions + script(language, [WORKER[language]]),
        }
        self.cluster, (self.executor, self.worker) = cluster, build(cluster.folder, language, programs)
        if language == "node":
            (cluster.folder / "node_modules/pg").symlink_to(PACKAGE / "node_modules/pg")
        cluster.cluster(SHARDS)
        self.variables = {"MANAGERS": cluster.manager_grpc, "STORE": cluster.store}

    def start(self):
        child = Child(self.cluster, "executor", self.executor, self.variables)
        wait_for("the executor to take all shards", lambda: child.must_run() or self.cluster.settled(1))

    def change(self, *changes):
        """Returns the codes of the changes that failed, by key, and the pages of paid orders."""
        child = Child(self.cluster, "worker", self.worker, self.variables | {"CHANGES": json.dumps(changes)})
        assert child.exit_code() == 0, child.log_tail()
        log = child.log.read_text()
        pages = [json.loads(it) for it in re.findall("^page (.*)", log, re.MULTILINE)]
        return dict(re.findall(r"^failed (\S+) (\S+)", log, re.MULTILINE)), pages


@pytest.fixture
def service(fresh, language):
    return Service(fresh, language)


@pytest.mark.slow
def test_the_query_by_a_field_uses_its_index_and_finds_the_right_keys(fresh, service):
    service.start()
    fresh.sql(block(PAGE, "CREATE INDEX"))
    # The planner needs a table of some size. Paid rows of another kind or namespace must not be found.
    for others in (("leasehold", "order", "new"), ("leasehold", "bill", "paid"), ("staging", "order", "paid")):
        fresh.sql(
            """INSERT INTO objects (namespace, kind, key, shard, version, state)
            SELECT $1, $2, 'other-' || n, 0, 1, json_build_object('status', $3::text)
            FROM generate_series(1, 5000) n""",
            *others,
        )
    paid = sorted(f"order-{number}" for number in range(105))
    changes = [(key, "paid") for key in (*paid, "sent")] + [("sent", "sent")]
    unindexable = [("nul", "a\0b"), ("long", random.Random(0).randbytes(2000).hex())]

    failed, pages = service.change(*changes, *unindexable)

    assert pages == [paid[:100], paid[100:]]
    assert failed == {"nul": "INVALID_STATE", "long": "INVALID_STATE"}
    assert fresh.sql("SELECT key FROM objects WHERE key IN ('nul', 'long')") == []

    fresh.sql("ANALYZE objects")
    (query,) = re.findall(r"SELECT.*LIMIT \d+", service.orders, re.DOTALL)
    fresh.sql(f"PREPARE by_status AS {query}")
    # A driver that prepares its statements may get either plan.
    for mode in ("force_custom_plan", "force_generic_plan"):
        fresh.sql(f"SET plan_cache_mode = {mode}")
        plan = "\n".join(line for (line,) in fresh.sql("EXPLAIN EXECUTE by_status('paid', '')"))
        assert "orders_by_status" in plan, plan
        assert re.search(r"Index Cond: .*state ->> 'status'", plan), plan
        # The index alone finds a page, in its order.
        assert not re.search("Filter|Sort", plan), plan
