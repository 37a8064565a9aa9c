"""What callers get while the application is slow or down, or the database is away."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.nginx.app import digest
from system.nginx.callers import Caller, Protocol, Request
from system.nginx.differences import Difference, Facts, Row, compare
from system.nginx.proxies import APP, Pair, Proxy, beside
from testbed.clusters.units import LocalUnits, Unit
from testbed.ports import free_port
from testbed.relay import Relay
from testbed.stores.postgres import PostgresServer
from testbed.waiting import wait_for

# The most that nginx takes by default. It is far more than the gateway keeps for a repeat.
UPLOAD = bytes(2**20)


def read_answer(unit: Unit, caller: Caller) -> Facts:
    """Fails if the answer has a private address. The name of an executor is one, with its port."""
    head = caller.read_head()
    text = caller.read_rest().decode() + str(head.headers)
    assert unit.host not in text, text
    return {"status": head.status}


@pytest.mark.slow
def test_f11_an_answer_may_take_a_minute_and_no_longer(units: LocalUnits) -> None:
    unit = units.up("a", *APP)
    pair = beside(units, unit)

    def ask(proxy: Proxy, protocol: Protocol, query: str) -> object:
        with proxy.connect(protocol) as caller:
            began = time.monotonic()
            caller.send(Request(f"/answer?{query}"))
            facts = read_answer(unit, caller)
            assert time.monotonic() - began > 50
            return facts["status"]

    expected = {"after=52": 200, "after=52&key=a": 200, "after=70": 504, "after=70&key=a": 504}
    ways = [(proxy, protocol) for proxy in (pair.nginx, pair.unit) for protocol in Protocol]
    with ThreadPoolExecutor(len(ways) * len(expected)) as pool:
        answers = {way: {query: pool.submit(ask, *way, query) for query in expected} for way in ways}

    for way, statuses in answers.items():
        assert {query: it.result() for query, it in statuses.items()} == expected, way


def ask_briefly(unit: Unit, proxy: Proxy, target: str) -> Facts:
    with proxy.connect() as caller:
        caller.send(Request(target, headers=[("Leasehold-Timeout", "2s")]))
        return read_answer(unit, caller)


@pytest.mark.slow
def test_f13_the_errors_for_a_slow_or_dead_application_are_logged_and_have_no_private_address(units: LocalUnits) -> None:
    # Once this file exists, the application does not start again.
    down = units.folder / "down"
    *flags, python, program = APP
    unit = units.up("a", *flags, "sh", "-c", f"test ! -e {down} && exec {python} {program}")
    pair = beside(units, unit)

    assert ask_briefly(unit, pair.unit, "/answer?after=600") == {"status": 504}

    with pair.nginx.connect() as at_nginx, pair.unit.connect() as at_unit:
        for caller in (at_nginx, at_unit):
            caller.send(Request("/answer?after=600&key=a", "POST"))
            pair.application.await_record(caller.record)

        down.touch()
        unit.application().kill()
        difference = Difference(Row.APPLICATION_DIES, {"status": (502, 504)})
        compare(read_answer(unit, at_nginx), read_answer(unit, at_unit), difference)

    unit.await_health("^not ready")
    difference = Difference(Row.APPLICATION_DOWN, {"status": (502, 503)})
    for target in ("/answer", "/answer?key=a"):
        compare(ask_briefly(unit, pair.nginx, target), ask_briefly(unit, pair.unit, target), difference)

    wait_for("nginx to log it", lambda: "connect() failed" in pair.nginx.process.log.read_text())
    for status in (503, 504):
        unit.await_output(f"status={status}")


def assert_uploads_arrive(pair: Pair) -> None:
    uploads = [
        *((protocol, Request(method="POST", body=UPLOAD)) for protocol in Protocol),
        (Protocol.HTTP_1_1, Request(method="POST", body=UPLOAD, has_length=False)),
        (Protocol.HTTP_1_1, Request(method="POST", body=UPLOAD, headers=[("Expect", "100-continue")])),
        (Protocol.HTTP_2, Request(method="POST", body=UPLOAD, has_length=False)),
    ]
    for proxy in (pair.nginx, pair.unit):
        for protocol, request in uploads:
            with proxy.connect(protocol) as caller:
                assert caller.ask(request) == 200, (proxy.process.name, protocol, request.headers, request.has_length)
                assert pair.application.await_record(caller.record).body == digest(UPLOAD)


@pytest.mark.slow
def test_f11_a_large_upload_without_a_key_arrives_while_the_database_is_away(
    units: LocalUnits, server: PostgresServer
) -> None:
    port = free_port()
    relay = Relay(("127.0.0.1", port), ("127.0.0.1", server.port))
    units.resources.callback(relay.stop)

    store = units.store.replace(f":{server.port}/", f":{port}/")
    pair = beside(units, units.up("a", *APP, LEASEHOLD_STORE=store))
    assert pair.application.get("/serves")
    assert_uploads_arrive(pair)

    relay.cut = True
    wait_for("the lease to end", lambda: not pair.application.get("/serves"))
    assert_uploads_arrive(pair)
