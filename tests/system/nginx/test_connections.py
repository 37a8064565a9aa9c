"""Only work takes a place on the public port: not an idle connection, and not a caller that has vanished."""

import contextlib
import itertools
import tempfile
import time
from collections.abc import Iterator

import pytest

from system.nginx.app import LINE
from system.nginx.callers import Broken, Caller, Protocol, Request
from system.nginx.conftest import LOG_TAIL
from system.nginx.differences import Difference, Facts, Row, compare
from system.nginx.proxies import APP, USUAL, Application, Pair, Proxy, application_of, beside, proxy_of, start_nginx
from testbed import calls
from testbed.clusters.units import LocalUnits, NetworkUnits
from testbed.network import inside
from testbed.stores.postgres import PostgresServer
from testbed.waiting import wait_for

# How many connections fill the port of the unit.
PLACES = 16
# nginx also counts its two listeners, and each connection to the application.
NGINX_CONNECTIONS = 2 * PLACES + 2
# In seconds.
VANISHED_FOUND_WITHIN = 75


@pytest.fixture
def small(units: LocalUnits) -> Pair:
    unit = units.up("a", f"--set=limits.connections={PLACES}", *APP)
    return beside(units, unit, NGINX_CONNECTIONS)


@pytest.fixture
def callers() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as callers:
        yield callers


@contextlib.contextmanager
def quiet_work(application: Application, proxy: Proxy, protocol: Protocol) -> Iterator[None]:
    """Begins each kind of work that sends no bytes for now, and so could be taken for idle. Each must end well."""
    with contextlib.ExitStack() as callers:
        stream = callers.enter_context(proxy.open_stream(protocol))
        websocket = callers.enter_context(proxy.open_websocket())

        upload = callers.enter_context(proxy.connect(protocol))
        upload.begin(Request(method="POST", body=b"ab"))
        upload.send_body(b"a", is_last=False)

        # The application has sent all of these. What remains of them is in the proxy's buffers, or in the kernel's.
        unread = []
        for way, size in itertools.product((protocol, Protocol.HTTP_1_0), (70_000, 300_000, 3_000_000)):
            download = callers.enter_context(proxy.connect(way))
            download.send(Request(f"/answer?chunks&bytes={size}"))
            assert download.read_head().status == 200
            unread.append((download, size))

        yield

        application.get(f"/finish/{stream.record}")
        assert stream.read_rest() == LINE

        websocket.send("still here")
        assert websocket.recv() == "still here"

        upload.send_body(b"b", is_last=True)
        assert upload.read_head().status == 200

        for download, size in unread:
            assert len(download.read_rest()) == size


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [Protocol.HTTP_1_1, Protocol.HTTP_2])
def test_f11_the_longest_idle_connection_makes_room_and_work_stays(
    small: Pair, callers: contextlib.ExitStack, protocol: Protocol
) -> None:
    for proxy in (small.nginx, small.unit):
        with quiet_work(small.application, proxy, protocol):
            idle: list[Caller] = []
            for _ in range(NGINX_CONNECTIONS):
                idle.append(callers.enter_context(proxy.connect(protocol)))
                assert idle[-1].ask(Request()) == 200

            wait_for("the oldest idle connection to close", idle[0].is_closed)
            assert idle[-1].ask(Request()) == 200


@pytest.mark.slow
def test_f11_connections_that_never_send_a_request_make_room(small: Pair, callers: contextlib.ExitStack) -> None:
    for proxy in (small.nginx, small.unit):
        for _ in range(NGINX_CONNECTIONS):
            callers.enter_context(proxy.connect())

        with proxy.connect() as caller:
            assert caller.ask(Request()) == 200


@pytest.mark.slow
def test_f11_a_port_that_is_full_of_work_closes_none_of_it(small: Pair, callers: contextlib.ExitStack) -> None:
    def observe(proxy: Proxy) -> Facts:
        downloads = [callers.enter_context(proxy.open_stream()) for _ in range(PLACES)]
        if proxy is small.unit:
            assert calls.succeeds(proxy.address, "GET /readyz")

        with proxy.connect() as caller:
            try:
                status = caller.ask(Request(headers=[("Leasehold-Timeout", "3s")]))
            except (Broken, ConnectionError):
                status = None

        for download in downloads:
            small.application.get(f"/finish/{download.record}")
            assert download.read_rest() == LINE

        return {"status": status}

    compare(observe(small.nginx), observe(small.unit), Difference(Row.FULL_PORT, {"status": (None, 429)}))


@pytest.mark.slow
def test_f11_a_port_that_is_full_of_websockets_refuses_a_newcomer_at_once(
    units: LocalUnits, callers: contextlib.ExitStack
) -> None:
    unit = units.up("a", f"--set=limits.connections={PLACES}", "--set=route.call_deadline=1h", *APP).await_ready()
    proxy = proxy_of(unit)
    websockets = [callers.enter_context(proxy.open_websocket()) for _ in range(PLACES)]

    assert calls.call(unit.public, "GET /").status == 429
    assert unit.is_ready() and "All 16 shards are served" in units.admin("status")
    metrics = calls.page(unit.address("gateway_http"), "/metrics").splitlines()
    assert {f"leasehold_gateway_connections_{it} {PLACES}" for it in ("busy", "limit")} <= set(metrics)

    websockets.pop().close()
    wait_for("a newcomer to get that place", lambda: calls.call(unit.public, "GET /").status == 200)


@pytest.mark.slow
def test_f11_an_idle_connection_closes_after_the_time_that_is_set_and_work_stays(units: LocalUnits) -> None:
    unit = units.up("a", "--set=route.idle_timeout=3s", *APP).await_ready()
    application = application_of(unit)
    nginx = start_nginx(units, application.address, f"{USUAL} keepalive_timeout 3s;")

    def outlast_an_idle_connection(proxy: Proxy) -> None:
        with proxy.connect() as caller:
            began = time.monotonic()
            assert caller.ask(Request()) == 200
            wait_for("the idle connection to close", caller.is_closed, patience=30)
            assert time.monotonic() - began > 2.9

    def observe(proxy: Proxy) -> Facts:
        with proxy.connect(Protocol.HTTP_2) as http2:
            assert http2.ask(Request()) == 200
            for protocol in (Protocol.HTTP_1_1, Protocol.HTTP_2):
                with quiet_work(application, proxy, protocol):
                    outlast_an_idle_connection(proxy)

            return {"is closed": http2.is_closed()}

    compare(observe(nginx), observe(proxy_of(unit)), Difference(Row.IDLE_HTTP_2, {"is closed": (True, False)}))


@pytest.fixture
def machines() -> Iterator[NetworkUnits]:
    names = ("postgres", "a", "nginx", "vanishing")
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, NetworkUnits(folder, names) as units:
        server = PostgresServer(units, "fsync=off")
        server.start()
        units.store = f"postgres://{server.role}@{server.host}:{server.port}/postgres?sslmode=disable"
        yield units
        units.print_logs(LOG_TAIL)


@pytest.mark.slow
@pytest.mark.root
def test_f11_a_vanished_caller_is_found_and_a_quiet_one_stays(
    machines: NetworkUnits, callers: contextlib.ExitStack
) -> None:
    unit = machines.up("a", "--name", machines.name, "--store", machines.store, *APP)
    pair = beside(machines, unit)
    proxies = (pair.nginx, pair.unit)

    quiet = {(it, protocol): callers.enter_context(it.open_stream(protocol)) for it in proxies for protocol in Protocol}
    quiet_websocket = callers.enter_context(pair.unit.open_websocket())

    vanished = []
    with inside(machines.network.namespace("vanishing")):
        for proxy in proxies:
            vanished += [callers.enter_context(proxy.open_stream(protocol)).record for protocol in Protocol]
            vanished.append(f"websocket-{proxy.process.name}")
            callers.enter_context(proxy.open_websocket(vanished[-1]))

        beating = {it: callers.enter_context(it.open_stream(query="heartbeat")) for it in proxies}
        vanished.append(beating[pair.unit].record)

    def still_there() -> list[str]:
        return [it for it in vanished if not pair.application.await_record(it).caller_has_left]

    assert still_there() == vanished
    machines.network.cut("vanishing")
    deadline = time.monotonic() + VANISHED_FOUND_WITHIN
    wait_for("each vanished caller to be found", lambda: not still_there(), 1, VANISHED_FOUND_WITHIN)

    # A quiet caller must outlast the time in which it could be taken for a vanished one, or for an idle one.
    time.sleep(max(0, deadline - time.monotonic()) + 5)

    def observe(caller: Caller) -> Facts:
        return {"is closed": pair.application.await_record(caller.record).caller_has_left}

    difference = Difference(Row.VANISHED_CALLER, {"is closed": (False, True)})
    compare(observe(beating[pair.nginx]), observe(beating[pair.unit]), difference)

    difference = Difference(Row.QUIET_ANSWER, {"is closed": (True, False)})
    for protocol in Protocol:
        caller = quiet[pair.unit, protocol]
        compare(observe(quiet[pair.nginx, protocol]), observe(caller), difference)

        pair.application.get(f"/finish/{caller.record}")
        assert caller.read_rest() == LINE

    quiet_websocket.send("still here")
    assert quiet_websocket.recv() == "still here"
