"""Calls to another process: by a method, and by HTTP through a gateway."""

from bench import CONNECTIONS, KEYS, Bench, Figure
from hot_keys import total
from rounds import Side, compare

from testbed.waiting import wait_for


def against_http(bench: Bench) -> Figure:
    """Increments a second that a worker gets done. Both ways apply each call once, also if it is repeated."""
    bench.start_executors("executor")
    worker, gateway = bench.start_worker(), bench.world.gateway(key="path:/routes/{key}")
    wait_for("the gateway", lambda: bench.world.passes("gateway", "/readyz"))

    def side(way: str) -> Side:
        query = f"callers={CONNECTIONS}&keys={KEYS}&gateway={gateway}"
        return Side(f"by {way}", lambda seconds: tuple(worker.ask(f"POST /increment/{way}?seconds={seconds}&{query}")))

    method, http = side("method"), side("http")
    figure = compare(bench, method, http)
    assert (total(bench, "method-"), total(bench, "http-")) == (sum(method.calls), sum(http.calls))
    assert bench.value("SELECT count(*) FROM results") == sum(http.calls), "an idempotency key was not stored"
    return figure
