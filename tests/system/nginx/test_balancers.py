"""Units behind nginx.conf and haproxy.cfg of deploy/up."""

import collections
import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.nginx.app import digest
from system.nginx.callers import HOST, Request
from system.nginx.proxies import APP, Application, Proxy, application_of, start_our_haproxy, start_our_nginx
from testbed import calls
from testbed.clusters.units import LocalUnits, Unit
from testbed.marks import slow
from testbed.processes import Group
from testbed.waiting import wait_for

Start = Callable[[Group, Sequence[Unit]], Proxy]

BALANCERS = (start_our_nginx, start_our_haproxy)
# The balancer is at 127.0.0.1, and a caller here.
CALLER = "127.0.0.9"
TRUST = "--set=route.trusted_proxies=127.0.0.1"


def one_unit(units: LocalUnits, start: Start) -> tuple[Proxy, Application]:
    unit = units.up("a", TRUST, *APP).await_ready()
    return start(units, [unit]), application_of(unit)


@pytest.mark.parametrize("start", [start_our_nginx, slow(start_our_haproxy)])
def test_our_balancer_passes_every_kind_of_request(units: LocalUnits, start: Start) -> None:
    balancer, application = one_unit(units, start)

    check_forwarding_headers(balancer, application)
    check_upload_is_streamed(balancer, application)
    check_download_is_streamed(balancer, application)

    with balancer.open_websocket() as websocket:
        websocket.send("hello")
        assert websocket.recv() == "hello"


@pytest.mark.parametrize("start", [start_our_nginx, slow(start_our_haproxy)])
def test_b4_our_balancer_passes_on_that_a_waiting_caller_has_left(units: LocalUnits, start: Start) -> None:
    balancer, application = one_unit(units, start)

    with balancer.connect() as caller:
        caller.send(Request("/silence"))
        application.await_record(caller.record)

    application.await_departure(caller.record)
    # Otherwise the unit's own deadline has ended the request.
    assert "status=504" not in units.units["a"].output()


@pytest.mark.slow
@pytest.mark.parametrize("start", BALANCERS)
def test_b4_a_flooded_service_behind_our_balancer_still_answers_in_time(units: LocalUnits, start: Start) -> None:
    """The service can answer 50 requests a second. 400 callers each give up after 2 s, and call again."""
    balancer, _ = one_unit(units, start)
    callers = 400
    began = time.monotonic()

    def count_late_successes(number: int) -> int:
        """Counts the answers from 20 s to 40 s. By then, the first requests have all been given up."""
        time.sleep(2 * number / callers)
        served = 0
        while time.monotonic() < began + 40:
            with contextlib.suppress(*calls.BROKEN):
                answer = calls.call(calls.connect(balancer.address, timeout=2), f"GET /answer?key={number}&block_ms=20")
                if answer.status != 200:
                    time.sleep(2)
                elif time.monotonic() >= began + 20:
                    served += 1
        return served

    with ThreadPoolExecutor(callers) as pool:
        assert sum(pool.map(count_late_successes, range(callers))) / 20 >= 10


def test_no_answer_makes_our_nginx_give_up_its_units(units: LocalUnits) -> None:
    unit = units.up("a", TRUST, *APP).await_ready()
    # nginx never gives up its only server.
    balancer = start_our_nginx(units, [unit, unit])

    def status_with_header_of(length: int) -> int:
        with balancer.connect() as caller:
            return caller.ask(Request(f"/answer?long_header={length}"))

    assert [status_with_header_of(it) for it in (6000, 50_000, 50_000, 1)] == [200, 502, 502, 200]


def check_forwarding_headers(balancer: Proxy, application: Application) -> None:
    claims = ["Forwarded", "X-Real-IP", "X_Forwarded_For"]
    claims += [f"X-Forwarded-{it}" for it in ("For", "Host", "Port", "Prefix", "Proto", "Scheme", "Ssl", "User")]

    for headers, scheme in (([(it, "forged") for it in claims], "http"), ([("X-Forwarded-Proto", "https")], "https")):
        with balancer.connect(source=CALLER) as caller:
            assert caller.ask(Request(headers=headers)) == 200

        assert dict(application.await_record(caller.record).headers) == {
            "host": HOST,
            "via": "1.1 leasehold",
            "x-forwarded-for": f"{CALLER}, 127.0.0.1",
            "x-forwarded-host": HOST,
            "x-forwarded-proto": scheme,
        }


def check_upload_is_streamed(balancer: Proxy, application: Application) -> None:
    half = bytes(10 * 2**20)
    for has_length in (True, False):
        with balancer.connect() as caller:
            caller.begin(Request("/answer?key=a", "POST", body=2 * half, has_length=has_length))
            caller.send_body(half, is_last=False)
            application.await_record(caller.record)

            caller.send_body(half, is_last=True)
            assert caller.read_head().status == 200
            assert application.await_record(caller.record).body == digest(2 * half)


def check_download_is_streamed(balancer: Proxy, application: Application) -> None:
    for order, ending in (("finish", "complete"), ("break", "broken")):
        with balancer.open_stream(query="buffered") as caller:
            application.get(f"/{order}/{caller.record}")
            assert caller.ending() == ending


@pytest.mark.slow
def test_f11_our_balancers_wait_longer_than_the_unit_and_keep_a_quiet_websocket(units: LocalUnits) -> None:
    unit = units.up("a", TRUST, *APP).await_ready()
    balancers = [start(units, [unit]) for start in BALANCERS]

    def ask(balancer: Proxy, request: Request) -> tuple[int, bool]:
        with balancer.connect() as caller:
            caller.send(request)
            head = caller.read_head()
            return head.status, "leasehold-gateway-error" in dict(head.headers)

    # Each has the status, and whether the unit has made it.
    patient = [("Leasehold-Timeout", "100s")]
    expected = [
        (Request("/answer?after=100"), (504, True)),
        (Request("/answer?after=70", headers=patient), (200, False)),
        (Request("/answer?after=100", headers=patient), (504, False)),
    ]
    with contextlib.ExitStack() as sockets, ThreadPoolExecutor(len(balancers) * len(expected)) as pool:
        websockets = [sockets.enter_context(it.open_websocket()) for it in balancers]
        answers = [[pool.submit(ask, it, request) for request, _ in expected] for it in balancers]
        for of_balancer in answers:
            assert [it.result() for it in of_balancer] == [outcome for _, outcome in expected]

        for websocket in websockets:
            websocket.send("still here")
            assert websocket.recv() == "still here"


@contextlib.contextmanager
def posts(balancer: Proxy) -> Iterator[collections.Counter[int]]:
    """Callers that never retry, and whose requests no proxy may repeat. It yields the count of each status."""
    statuses: collections.Counter[int] = collections.Counter()
    lock = threading.Lock()
    ended = threading.Event()

    def keep_posting(body: bytes, has_key: bool) -> None:
        for number in itertools.count():
            if ended.wait(0.02):
                return

            with balancer.connect() as caller:
                status = caller.ask(Request(f"/answer?key={number}" if has_key else "/answer", "POST", body=body))
            with lock:
                statuses[status] += 1

    with ThreadPoolExecutor() as pool:
        ways = itertools.product((b"small", bytes(200_000)), (True, False))
        callers = [pool.submit(keep_posting, *way) for way in ways]
        try:
            wait_for("the first answers", lambda: statuses.total() > 20)
            yield statuses
        finally:
            ended.set()

        for caller in callers:
            caller.result()


@pytest.mark.slow
@pytest.mark.parametrize("start", BALANCERS)
def test_u5_a_rollout_behind_our_balancer_fails_no_call(units: LocalUnits, start: Start) -> None:
    old = [units.up(name, TRUST, *APP) for name in "abc"]
    units.await_start(*old)

    with posts(start(units, old)) as statuses:
        for unit in old:
            before = statuses.total()
            units.stop(unit.name)
            units.up(unit.name, TRUST, *APP, **unit.variables).await_ready()
            assert statuses.total() > before

    assert list(statuses) == [200], statuses
