"""The recipes for a query by a field and for presence, as docs/build/recipes.md has them."""

import json
import random
import re
import time

import pytest

from system.objects.cluster import SHARDS
from system.objects.test_manual import PACKAGE, build, samples, script
from testbed.pages import block
from testbed.paths import NODE
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for

pytestmark = pytest.mark.only("python", "node", "postgres")

PAGE = "docs/build/recipes.md"
# `samples` leaves out TypeScript's imports, and `build` adds all but these.
IMPORTS = {
    "python": "import json, os\n",
    "node": 'import { keyFromPath } from "leasehold";\nimport pg from "pg";\nimport { WebSocketServer } from "ws";\n',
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
# What `up` would tell `join()`, and the orders. So the service has objects, and could write.
JOIN = {
    "python": (
        "leasehold.join()",
        """leasehold.join(os.environ["MANAGERS"], address=os.environ["ADDRESS"], store=os.environ["STORE"],
                          kinds=[orders])""",
    ),
    "node": (
        "await join()",
        """await join(process.env.MANAGERS!, {
          address: process.env.ADDRESS!, store: process.env.STORE!, kinds: [orders] })""",
    ),
}
# A browser's WebSocket throws no error that nobody listens to.
BROWSER = f"""
class WebSocket extends require({json.dumps(str(PACKAGE / "node_modules/ws"))}) {{
  constructor(url) {{ super(url).on("error", () => {{}}); }}
}}
watchPresence(process.argv[2], process.argv[3], (users) => console.log(JSON.stringify(users)));
"""
# Longer than the 2 s between an owner's checks of its shards' records.
QUIET_S = 2.5


class Service:
    """One program with both recipes, and a worker."""

    def __init__(self, cluster, language):
        (self.orders,) = samples("recipes", language, "A query by a field")
        (presence,) = samples("recipes", language, "Presence")
        definitions = IMPORTS[language] + self.orders
        programs = {
            "executor": definitions + presence.replace(*JOIN[language]),
            "worker": definitions + script(language, [WORKER[language]]),
        }
        self.cluster, (self.executor, self.worker) = cluster, build(cluster.folder, language, programs)
        if language == "node":
            for name in ("pg", "ws"):
                (cluster.folder / "node_modules" / name).symlink_to(PACKAGE / "node_modules" / name)
        cluster.cluster(SHARDS)
        self.variables = {"MANAGERS": cluster.manager_grpc, "STORE": cluster.store}

    def start(self):
        port = str(free_port())
        address = {"HOST": "127.0.0.1", "PORT": port, "ADDRESS": f"127.0.0.1:{port}"}
        child = Child(self.cluster, f"executor-{port}", self.executor, self.variables | address)
        wait_for("the executor to take all shards", lambda: child.must_run() or self.cluster.settled(1))
        return child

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


def rows(cluster):
    """Each row of each table, with the transaction that wrote it. So a write that changes no value shows too."""
    tables = cluster.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'leasehold_objects'")
    found = {name: cluster.sql(f"SELECT xmin::text, it::text FROM {name} it ORDER BY 2") for (name,) in tables}
    return {name: its_rows for name, its_rows in found.items() if its_rows}


def all_see(users, *browsers):
    def sees(browser):
        browser.must_run()
        return browser.log.read_text().endswith(json.dumps(users, separators=(",", ":")) + "\n")

    wait_for(f"{[it.name for it in browsers]} to see {users}", lambda: all(map(sees, browsers)))


@pytest.mark.slow
@pytest.mark.parametrize("end", ["crash", "stop"])
def test_presence_writes_nothing_and_comes_back_at_the_next_owner(fresh, service, end):
    owner = service.start()
    page = fresh.folder / "browser.cjs"
    gateway = fresh.gateway(key="path:/rooms/{key}")
    page.write_text(block(PAGE, "function watchPresence").replace("127.0.0.1:7491", gateway) + BROWSER)

    def visit(room, user):
        return Child(fresh, user, [NODE, page, room, user])

    # `rows` does see a commit of this service.
    empty = rows(fresh)
    service.change(("first", "paid"))
    before = rows(fresh)
    assert before.keys() - empty.keys() >= {"objects"}
    assert len(before["shards"]) == SHARDS

    ann, bob, bobs_tab, cy, dee = map(visit, [*["lobby"] * 4, "attic"], ["ann", "bob", "bob", "cy", "dee"])
    all_see(["ann", "bob", "cy"], ann, bob, bobs_tab, cy)
    all_see(["dee"], dee)
    bobs_tab.kill()
    cy.kill()
    all_see(["ann", "bob"], ann, bob)
    time.sleep(QUIET_S)
    assert rows(fresh) == before

    if end == "crash":
        owner.kill()
    else:
        # uvicorn raises the signal again once it has stopped.
        fresh.stop(owner.name, accepted=(0, -15))
    # Bob leaves while the room has no owner. Only a list that was rebuilt can have Ann without him.
    bob.kill()
    ann.log.write_text("")
    dee.log.write_text("")
    wait_for("the owner to leave", lambda: not fresh.report("status")["executors"])
    service.start()
    all_see(["ann"], ann)
    all_see(["dee"], dee)
    all_see(["ann", "eve"], ann, visit("lobby", "eve"))
    # Any executor with objects writes these two when it joins and takes its shards.
    joining = dict.fromkeys(("namespaces", "shards"))
    assert rows(fresh) | joining == before | joining
