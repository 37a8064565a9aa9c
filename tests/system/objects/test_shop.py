"""The example `shop`, with its servers and its worker, through kills."""

import contextlib
import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.objects.cluster import SHARDS, Cluster
from testbed.calls import BROKEN, call, succeeds
from testbed.clusters.local import T
from testbed.paths import PYTHON, ROOT
from testbed.ports import free_address
from testbed.processes import Child
from testbed.waiting import wait_for

STOCK, USERS, TAKES = 1000, ("ann", "bob", "cy", "dee"), 25
# The seconds of silence after which the package replaces a holder.
FROZEN_AFTER = 5
IN_EXAMPLES = ["env", "-C", ROOT / "clients/python/examples", PYTHON, "-B"]
DDL = (ROOT / "clients/python/examples/shop/tables.sql").read_text()
# As a task queue works: it connects, forks, and calls from threads.
BLOCKING_WORKER = """
import multiprocessing, sys, leasehold
from concurrent.futures import ThreadPoolExecutor
from shop.objects import KINDS, restock, stock

def work():
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(restock.call_blocking, ["tea"] * 4, [1] * 4))

with leasehold.connect(sys.argv[1], store=sys.argv[2], kinds=KINDS):
    restock.call_blocking("tea", 1)
    for _ in range(2):
        child = multiprocessing.get_context("fork").Process(target=work)
        child.start()
        child.join()
    print("left", stock.at("tea").read_blocking(), flush=True)
    input()
    restock.call_blocking("tea", stock.at("tea").read_blocking() - 8)
"""


def start(cluster: Cluster, program: str, *address: str) -> Child:
    return Child(cluster, program, [*IN_EXAMPLES, "-m", f"shop.{program}", cluster.manager_grpc, *address, cluster.store])


@pytest.mark.slow
@pytest.mark.only("python", "postgres")
def test_m8_a_crash_between_take_and_add_leaks_nothing_in_the_shop(fresh: Cluster) -> None:
    def post(path: str, body: object, key: str) -> object:
        """Repeats a request under its idempotency key, at any server, until it succeeds."""

        def attempt() -> list[object]:
            for address in addresses:
                with contextlib.suppress(*BROKEN):
                    if (answer := call(address, f"POST {path}", body, Idempotency_Key=key)).status < 300:
                        return [json.loads(answer.text)]
            return []

        return wait_for(f"POST {path}", attempt, 0.05)[0]

    def buy(user: str) -> None:
        for number in range(TAKES):
            post(f"/carts/{user}/items", {"item": "tea", "count": 1}, f"{user}-{number}")

    def states(kind: str) -> dict[str, object]:
        return {key: json.loads(it) for key, it in fresh.sql("SELECT key, state FROM objects WHERE kind = $1", kind)}

    fresh.database.script(DDL)
    fresh.cluster(SHARDS, lease=T)
    addresses = [free_address(), free_address()]
    servers, worker = [start(fresh, "server", it) for it in addresses], start(fresh, "worker")
    wait_for("the servers", lambda: all(succeeds(it, "GET /stock/tea") for it in addresses), 0.05)
    post("/stock/tea", {"count": STOCK}, "first")

    # The commit of a cart's fifth `add` never arrives. Its `take` is durable by then.
    fault = fresh.relay.plan("withhold", '{"tea":5}', outage=True)
    with ThreadPoolExecutor(len(USERS)) as pool:
        buyers = pool.map(buy, USERS)
        fault.wait()
        for server in servers:
            fresh.kill_with_children(server)
        assert states("stock")["tea"] + sum(it["tea"] for it in states("cart").values()) < STOCK
        fresh.relay.away = False
        servers = [start(fresh, "server", it) for it in addresses]
        list(buyers)
    wait_for("every add", lambda: fresh.sql("SELECT count(*) FROM messages WHERE method = 'add'") == [(0,)])
    assert states("stock") == {"tea": STOCK - len(USERS) * TAKES}
    assert states("cart") == {user: {"tea": TAKES} for user in USERS}
    booked = fresh.sql("SELECT count(*), sum(change) FROM stock_ledger")
    assert booked == [(1 + len(USERS) * TAKES, STOCK - len(USERS) * TAKES)]

    # The worker has followed its log through all that.
    ids = {post(f"/carts/{user}/checkout", None, "once"): user for user in USERS}
    shipped = {key: {"user": user, "items": {"tea": TAKES}, "shipped": True} for key, user in ids.items()}
    wait_for("the orders to be shipped", lambda: worker.must_run() or states("order") == shipped)
    assert sorted(re.findall(r"shipping (\w+)", worker.log.read_text())) == sorted(ids)
    assert states("cart") == {}
    listed = call(addresses[0], "GET /orders").value
    assert [(it["customer"], it["pieces"], it["shipped"]) for it in listed] == [(it, TAKES, True) for it in USERS]


@pytest.mark.slow
@pytest.mark.only("python", "sqlite")
@pytest.mark.parametrize("fault", ["kill", "freeze"])
def test_m1_a_blocking_worker_survives_a_fork_and_the_loss_of_its_holder(fresh: Cluster, fault: str) -> None:
    fresh.database.script(DDL)
    fresh.cluster(SHARDS)
    address = free_address()
    start(fresh, "server", address)
    wait_for("the server", lambda: succeeds(address, "GET /stock/tea"), 0.05)
    worker = Child(fresh, "blocking", [*IN_EXAMPLES, "-c", BLOCKING_WORKER, fresh.manager_grpc, fresh.store])
    wait_for("the children", lambda: worker.must_run() or "left 9" in worker.log.read_text())
    [holder] = fresh.adopt_children(worker)
    if fault == "freeze":
        time.sleep(FROZEN_AFTER + 1)
        assert "is killed" not in worker.log.read_text(), "an idle holder was taken for frozen"
        holder.freeze()
        wait_for("the holder to be killed", lambda: "is killed" in worker.log.read_text())
    else:
        holder.kill()
    os.write(worker.popen.stdin.fileno(), b"\n")
    assert (worker.exit_code(), call(address, "GET /stock/tea").value) == (0, 10)
