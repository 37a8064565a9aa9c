"""A user's index on the states of objects refuses only the turns whose values it cannot hold."""

import json
import random
import re

import pytest

from system.objects.cluster import SHARDS, Cluster
from system.objects.test_manual import EXECUTOR, build, script
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for

ORDERS = {
    "python": """
import json, os

@dataclass
class Order:
    status: str = "new"

orders = leasehold.Kind("order", initial=Order)

@orders.method
def set_status(order: leasehold.Turn[Order], status: str) -> None:
    order.state.status = status
""",
    "node": """
const orders = new Kind("order", { initial: () => ({ status: "new" }) });

const setStatus = orders.method("set_status", (order, status: string) => {
  order.state.status = status;
});
""",
}
# Sets the statuses in CHANGES, and prints those that fail.
WORKER = {
    "python": """
await leasehold.connect(os.environ["MANAGERS"], kinds=[orders], store=os.environ["STORE"]).__aenter__()
for key, status in json.loads(os.environ["CHANGES"]):
    try:
        await set_status.call(key, status)
    except leasehold.ObjectError as error:
        print("failed", key, error.code)
""",
    "node": """
await connect(process.env.MANAGERS!, { kinds: [orders], store: process.env.STORE! });
for (const [key, status] of JSON.parse(process.env.CHANGES!)) {
  await setStatus.call(key, status).catch((error) => console.log("failed", key, error.code));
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


@pytest.mark.slow
@pytest.mark.only("python", "node", "postgres")
def test_a_value_that_an_index_on_the_state_cannot_hold_fails_only_its_turn(fresh: Cluster, language: str) -> None:
    port = free_port()
    programs = {
        "executor": ORDERS[language] + EXECUTOR[language].format(join=JOIN[language].format(port=port), port=port),
        "worker": ORDERS[language] + script(language, [WORKER[language]]),
    }
    executor, worker = build(fresh.folder, language, programs)
    fresh.cluster(SHARDS)
    variables = {"MANAGERS": fresh.manager_grpc, "STORE": fresh.store}
    owner = Child(fresh, "executor", executor, variables)
    wait_for("the executor to take all shards", lambda: owner.must_run() or fresh.settled(1))
    fresh.sql("CREATE INDEX by_status ON objects (namespace, (state->>'status'), key) WHERE kind = 'order'")

    changes = [("a", "paid"), ("nul", "a\0b"), ("long", random.Random(0).randbytes(2000).hex()), ("b", "paid")]
    caller = Child(fresh, "worker", worker, variables | {"CHANGES": json.dumps(changes)})
    assert caller.exit_code() == 0, caller.log_tail()

    failed = dict(re.findall(r"^failed (\S+) (\S+)", caller.log.read_text(), re.MULTILINE))
    assert failed == {"nul": "INVALID_STATE", "long": "INVALID_STATE"}
    assert fresh.sql("SELECT key FROM objects ORDER BY key") == [("a",), ("b",)]
