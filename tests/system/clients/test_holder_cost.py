"""What a drain costs the holder."""

import itertools
import json
import socket
from pathlib import Path
from typing import Any

import pytest

from system.clients.world import World
from testbed.clusters.local import LONG
from testbed.waiting import PATIENCE, wait_for

SHARDS, CALLS = 16_384, 2000


@pytest.mark.slow
@pytest.mark.parametrize("world", ["python"], indirect=True)  # It uses neither package.
def test_a_refused_call_costs_the_holder_no_more_while_many_shards_are_leaving(world: World) -> None:
    world.cluster(SHARDS)
    holder, path = world.sidecar()
    numbers, claim = itertools.count(1), {"type": "claim", "seen": 0, "have": {}}

    def ask(**line: Any) -> Any:
        connection.sendall(json.dumps({"line": next(numbers), **line}).encode() + b"\n")
        return json.loads(answers.readline())

    def all_are(field: str) -> bool:
        answer = ask(**claim)
        claim.update(seen=answer["answer"], have=claim["have"] | answer.get("own", {}))
        return answer["settled"] and len(answer.get(field, ())) == SHARDS

    def cpu_ticks() -> int:
        return sum(map(int, Path(f"/proc/{holder.pid}/stat").read_text().split()[13:15]))

    def cost_of_calls() -> int:
        before = cpu_ticks()
        assert all(ask(type="locate", shard=shard)["type"] == "location" for shard in range(CALLS))
        return cpu_ticks() - before

    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as answers:
        connection.settimeout(PATIENCE)
        wait_for("the holder to listen", lambda: connection.connect_ex(path) == 0)
        times = dict.fromkeys(["grace_ms", "stall_timeout_ms"], int(1000 * LONG))
        ask(type="hello", version=1, application="a", options={"managers": world.manager_grpc, "name": "h1", **times})
        wait_for("every shard", lambda: all_are("own"))
        calm = cost_of_calls()
        claim["leave"] = True
        wait_for("the hand-over", lambda: all_are("leaving"))
        draining = min(cost_of_calls(), cost_of_calls())
    print(f"CPU ticks: {calm} before the drain, {draining} during it")
    assert draining < 4 * calm
