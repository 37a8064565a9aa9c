"""The same request goes through nginx and through a unit. The application and the caller must see the same."""

import re
import select
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import ANY

import pytest

from system.nginx.app import LINE, digest
from system.nginx.callers import HOST, Broken, Protocol, Request
from system.nginx.differences import PAGE, Difference, Facts, Row, compare
from system.nginx.proxies import APP, Application, Pair, Proxy, beside
from testbed.clusters.units import LocalUnits
from testbed.paths import ROOT

ALL = tuple(Protocol)
HTTP_1 = (Protocol.HTTP_1_0, Protocol.HTTP_1_1)
# HTTP/1.0 cannot send a body without a length.
STREAMING = (Protocol.HTTP_1_1, Protocol.HTTP_2)
LARGE = bytes(range(256)) * 2000


def get(*lines: str) -> Request:
    """A GET with these headers."""
    return Request(headers=[(name, value) for name, _, value in (it.partition(": ") for it in lines)])


def post(body: bytes, *lines: str, has_length: bool = True) -> Request:
    return Request(method="POST", headers=get(*lines).headers, body=body, has_length=has_length)


def only_at_nginx(row: Row, fact: str, value: str) -> Difference:
    return Difference(row, {fact: ([value], None)})


def only_at_unit(row: Row, fact: str, value: str) -> Difference:
    return Difference(row, {fact: (None, [value])})


@dataclass(frozen=True)
class Served:
    """A request that both pass to the application."""

    request: Request
    difference: Difference | None = None
    protocols: tuple[Protocol, ...] = ALL


@dataclass(frozen=True)
class Refused:
    """A request that at least one of the two keeps from the application.

    Each outcome is the status of the proxy's own answer, `PASSED`, or `RESET`.
    """

    request: Request
    at_nginx: int | str
    at_unit: int | str
    row: Row | None = None
    protocols: tuple[Protocol, ...] = ALL


PASSED = "passed"
RESET = "reset"

SERVED = {
    **{method: Served(Request(method=method)) for method in ("GET", "HEAD", "POST", "OPTIONS", "DELETE", "PROPFIND")},
    "a key": Served(Request("/answer?key=a"), only_at_unit(Row.KEY_HEADER, "request leasehold-key", "a")),
    "a forged key": Served(get("Leasehold-Key: a"), only_at_nginx(Row.KEY_HEADER, "request leasehold-key", "a")),
    # Targets
    "a path that is not normalised": Served(Request("/a%2Fb//c/../d;x?q=%20+a&&b")),
    "brackets in a query": Served(Request("/answer?q[]=a|b^c")),
    "quotes in a query": Served(
        Request('/answer?q="<a>"'),
        Difference(Row.RAW_CHARACTERS, {"target": ('/answer?q="<a>"', "/answer?q=%22%3Ca%3E%22")}),
        HTTP_1,
    ),
    "the path /metrics": Served(Request("/metrics")),
    "a path under /v1": Served(Request("/v1/shards")),
    # Uploads
    "an empty body": Served(post(b"")),
    "a small body": Served(post(b"small")),
    "a large body": Served(post(LARGE)),
    "a GET with a body": Served(Request(body=b"small")),
    "a large body without a length": Served(
        post(LARGE, has_length=False),
        Difference(
            Row.BODY_WITHOUT_LENGTH,
            {"request content-length": ([str(len(LARGE))], None), "request transfer-encoding": (None, ["chunked"])},
        ),
        STREAMING,
    ),
    "a caller that expects 100": Served(
        post(b"small", "Expect: 100-continue"), only_at_unit(Row.PASSED_ON, "request expect", "100-continue")
    ),
    # Headers of requests
    "a repeated header": Served(get("X-Tag: 1", "Accept: */*", "X-Tag: 2")),
    "repeated cookies": Served(get("Cookie: a=1", "Cookie: b=2")),
    "an empty value": Served(get("X-Tag: ")),
    "a value in Latin-1": Served(get("X-Tag: caf\xe9")),
    "a long value": Served(get("X-Tag: " + "a" * 7000)),
    "many headers": Served(get(*(f"X-Tag-{number}: a" for number in range(200)))),
    "a login": Served(get("Authorization: Basic YTpi")),
    "a range and an encoding": Served(get("Range: bytes=0-0", "Accept-Encoding: br")),
    "an underscore": Served(get("Api_Key: 1")),
    "a dot": Served(get("Api.Key: 1"), only_at_unit(Row.DOTS, "request api.key", "1")),
    "f12: both spellings": Served(get("X_Auth_User: admin", "X-Auth-User: ada")),
    "f12: a mixed spelling": Served(get("X-Auth-User: ada", "X-Auth_User: admin")),
    "f12: forwarding headers with underscores": Served(get("X_Forwarded_For: 192.0.2.1", "X-Real_IP: 192.0.2.1")),
    "f12: our headers with underscores": Served(get("Leasehold_Key: a", "Leasehold_Member: a", "Leasehold_Timeout: 1")),
    "a forged address and scheme": Served(
        get("X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: https", "X-Forwarded-Host: other.example")
    ),
    **{
        f"a forged {name}": Served(get(f"{name}: a"), only_at_nginx(Row.FORWARDING_HEADERS, f"request {name}", "a"))
        for name in ("forwarded", "x-real-ip", "x-forwarded-user")
    },
    # Hop-by-hop headers. HTTP/2 forbids most of them.
    "Keep-Alive": Served(get("Connection: keep-alive", "Keep-Alive: timeout=5"), protocols=HTTP_1),
    "a header that Connection names": Served(
        get("Connection: x-hop", "X-Hop: 1"), only_at_nginx(Row.HOP_BY_HOP, "request x-hop", "1"), HTTP_1
    ),
    "an upgrade to h2c": Served(
        get("Connection: upgrade", "Upgrade: h2c"), only_at_nginx(Row.HOP_BY_HOP, "request upgrade", "h2c"), HTTP_1
    ),
    "Proxy-Authorization": Served(
        get("Proxy-Authorization: a"), only_at_nginx(Row.HOP_BY_HOP, "request proxy-authorization", "a")
    ),
    "TE": Served(get("TE: trailers"), only_at_unit(Row.PASSED_ON, "request te", "trailers")),
    # Answers
    "an answer in chunks": Served(Request("/answer?chunks")),
    "a large answer": Served(Request("/answer?bytes=3000000")),
    "a large answer in chunks": Served(Request("/answer?bytes=3000000&chunks")),
    **{f"the status {it}": Served(Request(f"/answer?status={it}&bytes=0&chunks")) for it in (204, 304)},
    **{f"the status {it}": Served(Request(f"/answer?status={it}")) for it in (404, 421, 500, 503)},
    "a redirect": Served(Request("/answer?status=302&header=location:/other")),
    "two new cookies": Served(Request("/answer?header=set-cookie:a=1&header=set-cookie:b=2")),
    "an underscore in an answer": Served(Request("/answer?header=x_tag:1")),
    "an answer that closes its connection": Served(Request("/answer?header=connection:close&header=keep-alive:max=1")),
    "a header that an answer's Connection names": Served(
        Request("/answer?header=connection:x-hop&header=x-hop:1"), only_at_nginx(Row.HOP_BY_HOP, "answer x-hop", "1")
    ),
    "X-Accel-Buffering": Served(
        Request("/answer?header=x-accel-buffering:no"),
        only_at_unit(Row.ACCEL_HEADERS, "answer x-accel-buffering", "no"),
    ),
}

REFUSED = {
    "two Host headers": Refused(get("Host: other.example"), 400, 400, protocols=HTTP_1),
    "a length that is no number": Refused(get("Content-Length: x"), 400, 400, protocols=HTTP_1),
    "quotes in a query": Refused(Request('/answer?q="<a>"'), PASSED, RESET, Row.RAW_CHARACTERS, (Protocol.HTTP_2,)),
    "TRACE": Refused(Request(method="TRACE"), 405, PASSED, Row.UNUSUAL),
    "a bad escape": Refused(Request("/a%zz"), 400, PASSED, Row.UNUSUAL),
    "a path above the root": Refused(Request("/../a"), 400, PASSED, Row.UNUSUAL),
    "two logins": Refused(get("Authorization: a", "Authorization: b"), 400, PASSED, Row.UNUSUAL),
    "a length and chunks": Refused(
        post(b"small", "Content-Length: 3", has_length=False), 400, PASSED, Row.LENGTH_AND_CHUNKS, (Protocol.HTTP_1_1,)
    ),
    "a long target": Refused(Request("/" + "a" * 9000), 414, PASSED, Row.LARGE_HEAD, HTTP_1),
    "a long header": Refused(get("X-Tag: " + "a" * 9000), 400, PASSED, Row.LARGE_HEAD, HTTP_1),
    "a body of over 1 MiB": Refused(post(bytes(2**20 + 1)), 413, PASSED, Row.LARGE_BODY),
    "the health check": Refused(Request("/readyz"), PASSED, 200, Row.OWN_PATHS),
    "the path of probes": Refused(Request("/.well-known/leasehold-member"), PASSED, 404, Row.OWN_PATHS),
}


def each_protocol(cases: dict[str, Served] | dict[str, Refused]) -> pytest.MarkDecorator:
    ways = [pytest.param(case, it, id=f"{name}-{it}") for name, case in cases.items() for it in case.protocols]
    return pytest.mark.parametrize(("case", "protocol"), ways)


def observe(application: Application, proxy: Proxy, protocol: Protocol, request: Request) -> Facts:
    with proxy.connect(protocol) as caller:
        caller.send(request)
        head = caller.read_head()
        body = caller.read_rest()

    record = application.record(caller.record)
    assert record is not None, f"{proxy.process.name} has answered {head.status} itself: {body!r}"
    assert record.body == digest(request.body or b"")

    facts: Facts = {"method": record.method, "target": record.target, "version": record.version}
    facts |= {"status": head.status, "body": digest(body)}
    for side, headers in (("request", record.headers), ("answer", head.headers)):
        for name in dict(headers):
            facts[f"{side} {name}"] = [value for other, value in headers if other == name]

    # These describe the moment and the caller's own connection.
    for name in ("answer date", "answer connection"):
        facts.pop(name, None)

    return facts


def compare_served(pair: Pair, case: Served, protocol: Protocol) -> Facts:
    """Returns the facts at the unit."""
    at_nginx = observe(pair.application, pair.nginx, protocol, case.request)
    at_unit = observe(pair.application, pair.unit, protocol, case.request)

    own_headers = {
        "request via": (None, [f"{protocol} leasehold"]),
        "answer server": (ANY, ["uvicorn"]),
        "answer leasehold-member": (ANY, None),
    }
    compare(at_nginx, at_unit, Difference(Row.OWN_HEADERS, own_headers), *filter(None, [case.difference]))
    return at_unit


def outcome(application: Application, proxy: Proxy, protocol: Protocol, request: Request) -> int | str:
    with proxy.connect(protocol) as caller:
        try:
            status = caller.ask(request)
        except Broken:
            return RESET

    if application.record(caller.record) is None:
        return status

    assert status == 200
    return PASSED


@each_protocol(SERVED)
def test_the_application_and_the_caller_see_the_same(pair: Pair, case: Served, protocol: Protocol) -> None:
    facts = compare_served(pair, case, protocol)
    assert (facts["request host"], facts["request x-forwarded-for"]) == ([HOST], ["127.0.0.1"])


@each_protocol(REFUSED)
def test_a_request_is_refused_as_listed(pair: Pair, case: Refused, protocol: Protocol) -> None:
    assert outcome(pair.application, pair.nginx, protocol, case.request) == case.at_nginx
    assert outcome(pair.application, pair.unit, protocol, case.request) == case.at_unit
    assert (case.row is None) == (case.at_nginx == case.at_unit)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", STREAMING)
def test_f10_a_small_body_gets_a_length(pair: Pair, protocol: Protocol) -> None:
    """The unit waits only half a second for the body."""
    compare_served(pair, Served(post(b"small", has_length=False)), protocol)


def test_a_connection_is_closed_after_a_request_with_a_length_and_chunks(pair: Pair) -> None:
    """A proxy in front may have read the length, so what follows on that connection is not known to be a request."""
    for proxy in (pair.nginx, pair.unit):
        with proxy.connect() as caller:
            caller.send(REFUSED["a length and chunks"].request)
            assert ("connection", "close") in caller.read_head().headers


def test_only_nginx_refuses_an_answer_with_a_large_head(pair: Pair) -> None:
    def status(proxy: Proxy) -> Facts:
        with proxy.connect() as caller:
            return {"status": caller.ask(Request("/answer?header=x-tag:" + "a" * 6000))}

    compare(status(pair.nginx), status(pair.unit), Difference(Row.LARGE_HEAD, {"status": (502, 200)}))


def test_only_nginx_holds_small_parts_of_an_answer_back(pair: Pair) -> None:
    with pair.nginx.connect() as caller:
        caller.send(Request("/stream?buffered&length"))
        pair.application.await_record(caller.record)

        # This request begins later, and its first line has arrived when the block ends.
        with pair.unit.open_stream(query="buffered&length") as later:
            at_unit: Facts = {"first line": "arrives"}
            pair.application.get(f"/finish/{later.record}")

        is_readable = select.select([caller.socket], [], [], 0.2)[0]
        at_nginx: Facts = {"first line": "arrives" if is_readable else "held back"}

        pair.application.get(f"/finish/{caller.record}")
        assert (caller.read_head().status, caller.read_rest()) == (200, 2 * LINE)

    compare(at_nginx, at_unit, Difference(Row.SMALL_PARTS, {"first line": ("held back", "arrives")}))


def test_a_websocket_works_through_both(pair: Pair) -> None:
    for proxy in (pair.nginx, pair.unit):
        with proxy.open_websocket(proxy.address) as websocket:
            websocket.send("hello")
            assert websocket.recv() == "hello"

        pair.application.await_departure(proxy.address)


@pytest.mark.slow
def test_f12_a_caller_behind_a_trusted_proxy_cannot_forge_its_address_with_underscores(units: LocalUnits) -> None:
    pair = beside(units, units.up("a", "--set=route.trusted_proxies=127.0.0.1", "--set=route.underscores_in_headers=pass", *APP))
    request = get("X_Forwarded_For: forged", "X-Forwarded-For: 192.0.2.7", "X_Real_IP: forged", "Leasehold_Key: forged")

    for protocol in Protocol:
        for proxy in (pair.nginx, pair.unit):
            assert "forged" not in str(observe(pair.application, proxy, protocol, request))

        at_unit = observe(pair.application, pair.unit, protocol, request)
        assert at_unit["request x-forwarded-for"] == ["192.0.2.7, 127.0.0.1"]


def test_the_page_lists_each_difference_with_a_reason_and_a_test_shows_each() -> None:
    page = (ROOT / PAGE).read_text()
    rows = [it.strip("| ").split(" | ") for it in page.splitlines() if it.startswith("| ")]
    listed = [it for it in rows if it[0] not in ("When", "---")]
    assert [it[0] for it in listed] == [it.value for it in Row]
    assert [it for it in listed if len(it) != 4 or not all(it)] == []

    tests = "".join(it.read_text() for it in Path(__file__).parent.glob("test_*.py"))
    assert set(re.findall(r"\bRow\.([A-Z_0-9]+)", tests)) == {it.name for it in Row}
