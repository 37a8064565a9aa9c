"""A body that is cut must not look complete, to the caller or to the application."""

import contextlib
import signal
import socket

import pytest

from system.nginx.app import CUT, LINE
from system.nginx.callers import Caller, Protocol, Request
from system.nginx.differences import Difference, Facts, Row, compare
from system.nginx.proxies import APP, Pair, Proxy, application_of, beside, proxy_of
from testbed.clusters.units import LocalUnits, Unit
from testbed.waiting import wait_for

FRAMINGS = ("length", "chunks")


def differences_of_a_cut(protocol: Protocol, framing: str) -> list[Difference]:
    if protocol is Protocol.HTTP_1_0 and framing == "chunks":
        return [Difference(Row.CUT_WITHOUT_LENGTH, {"ending": ("complete", "broken")})]

    return []


@pytest.mark.parametrize("framing", FRAMINGS)
@pytest.mark.parametrize("protocol", Protocol)
def test_a_whole_download_looks_complete(pair: Pair, protocol: Protocol, framing: str) -> None:
    for proxy in (pair.nginx, pair.unit):
        with proxy.open_stream(protocol, framing) as caller:
            pair.application.get(f"/finish/{caller.record}")
            assert caller.read_rest() == LINE


@pytest.mark.parametrize("framing", FRAMINGS)
@pytest.mark.parametrize("protocol", Protocol)
def test_f11_a_download_that_the_application_breaks_off_looks_broken(
    pair: Pair, protocol: Protocol, framing: str
) -> None:
    def observe(proxy: Proxy) -> Facts:
        with proxy.open_stream(protocol, framing) as caller:
            pair.application.get(f"/break/{caller.record}")
            return {"ending": caller.ending()}

    at_unit = observe(pair.unit)
    assert at_unit == {"ending": "broken"}
    compare(observe(pair.nginx), at_unit, *differences_of_a_cut(protocol, framing))


@pytest.mark.parametrize("protocol", [Protocol.HTTP_1_1, Protocol.HTTP_2])
@pytest.mark.parametrize(("order", "ending"), [("finish", "complete"), ("break", "broken")])
def test_f11_a_broken_download_looks_broken_behind_the_defaults_of_nginx(
    pair: Pair, protocol: Protocol, order: str, ending: str
) -> None:
    with pair.nginx_before_unit.open_stream(protocol) as caller:
        pair.application.get(f"/{order}/{caller.record}")
        assert caller.ending() == ending


def key_of(units: LocalUnits, unit: Unit) -> str:
    """A key that the unit's application owns."""
    for key in map(str, range(100 * units.shards)):
        with proxy_of(unit).connect() as caller:
            caller.ask(Request(f"/answer?key={key}"))
            if application_of(unit).record(caller.record):
                return key

    raise AssertionError(f"{unit.name} owns no key")


@pytest.mark.slow
@pytest.mark.parametrize(("owner", "stop"), [("a", "SIGTERM"), ("b", "SIGTERM"), ("b", "SIGKILL")])
def test_f11_a_download_that_a_stop_cuts_looks_broken(units: LocalUnits, owner: str, stop: str) -> None:
    """The unit `a` stops. If it owns the key, its application is killed. Otherwise only its gateway cuts the answer."""
    stopping = units.up("a", "--stop-within", "5s", *APP)
    units.await_start(stopping, units.up("b", *APP))
    pair = beside(units, stopping)
    key = key_of(units, units.units[owner])

    with contextlib.ExitStack() as callers:

        def download(proxy: Proxy, protocol: Protocol, framing: str) -> Caller:
            return callers.enter_context(proxy.open_stream(protocol, f"{framing}&key={key}"))

        ways = [(protocol, framing) for protocol in Protocol for framing in FRAMINGS]
        at_nginx = {way: download(pair.nginx, *way) for way in ways}
        at_unit = {way: download(pair.unit, *way) for way in ways}
        behind_nginx = download(pair.nginx_before_unit, Protocol.HTTP_1_1, "chunks")

        # `units` ends what outlives a killed unit only if it knows of it.
        units.adopt_children(stopping)
        for proxy in (pair.unit, pair.nginx):
            proxy.process.signal(signal.Signals[stop])
            proxy.process.exit_code()

        assert behind_nginx.ending() == "broken"
        for way in ways:
            assert at_unit[way].ending() == "broken", way
            compare({"ending": at_nginx[way].ending()}, {"ending": "broken"}, *differences_of_a_cut(*way))


@pytest.mark.parametrize("protocol", Protocol)
def test_the_application_learns_that_the_caller_of_a_download_has_left(pair: Pair, protocol: Protocol) -> None:
    for proxy in (pair.nginx, pair.unit):
        caller = proxy.open_stream(protocol)
        caller.close()
        pair.application.await_departure(caller.record)


@pytest.mark.parametrize(
    ("protocol", "has_length"),
    [(Protocol.HTTP_1_0, True), *((it, has) for it in (Protocol.HTTP_1_1, Protocol.HTTP_2) for has in (True, False))],
)
def test_an_upload_that_the_caller_breaks_off_never_looks_complete(
    pair: Pair, protocol: Protocol, has_length: bool
) -> None:
    def begin_upload(caller: Caller) -> None:
        caller.begin(Request(method="POST", body=bytes(200_000), has_length=has_length))
        caller.send_body(bytes(100_000), is_last=False)

    with pair.nginx.connect(protocol) as caller:
        begin_upload(caller)
        caller.socket.shutdown(socket.SHUT_WR)
        wait_for("nginx to give the request up", caller.is_closed)
        record = pair.application.record(caller.record)
        at_nginx = {"request body": record and record.body}

    with pair.unit.connect(protocol) as caller:
        begin_upload(caller)
        pair.application.await_record(caller.record)
    body = wait_for("the upload to end", lambda: pair.application.await_record(caller.record).body)

    compare(at_nginx, {"request body": body}, Difference(Row.CUT_UPLOAD, {"request body": (None, CUT)}))
