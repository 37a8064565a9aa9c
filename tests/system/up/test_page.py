"""`shard-manager page` without a browser (V1 to V4, V7, V8). tests/system/page has the tests in Chromium."""

import json
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from system.up import test_metrics as crowd
from system.up.programs import STEPS
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.commands import run
from testbed.local_page import OVERVIEW, LocalPage, object_view
from testbed.paths import NODE, ROOT
from testbed.waiting import PATIENCE, wait_for

READS = (*OVERVIEW, "keys?kind=room", "rooms?kind=room", "tasks?kind=room&task=think&state=failed", *object_view("room", "lobby"))
CHANGE = "POST /v1/objects/change?kind=room"
CHANGES = (f"{CHANGE}&verb=delete&key=lobby", "POST /v1/drain?executor=a&draining=true&reason=none")
OF_OBJECTS = [f"GET /v1/objects/{it}" for it in (*READS, "errors?sort=task&kind=room&name=think")]
ROUTES = (*OF_OBJECTS, *CHANGES, "GET /v1/flags", "GET /v1/events", "GET /v1/explain?shard=0", "GET /v1/drain-plan")
FAILED = ("task:think", "failed")


def start(units: LocalUnits, name: str = "a") -> Unit:
    return units.up(name, "--stop-within=5s", "--", NODE, ROOT / "tests/system/page/app.mjs", FLAGS=units.folder).await_ready()


def stop(units: LocalUnits, unit: Unit) -> None:
    units.signal(unit.name, signal.SIGTERM)
    assert unit.exit_code() == 0


def serve(units: LocalUnits, *flags: str, name: str = "page") -> LocalPage:
    return LocalPage(units, "--store", units.store, *flags, name=name)


def fail(units: LocalUnits, unit: Unit, page: LocalPage, count: int) -> None:
    """Gives the lobby so many tasks that have no try left."""
    (units.folder / "expired").touch()
    for number in range(count):
        assert call(unit.public, "POST /ask/lobby", ["why?", str(number)]).status == 200
    wait_for("the failures", lambda: page.counts() == {FAILED: count}, 0.2)
    (units.folder / "expired").unlink()


def test_v1_the_page_listens_on_loopback_and_finds_new_units_and_new_tokens(units: LocalUnits) -> None:
    first, page = start(units), serve(units)
    listeners = run("ss", "-Hltn", f"sport = :{page.address.split(':')[1]}")
    assert [it.split()[3] for it in listeners.splitlines()] == [page.address] and page.address.startswith("127.0.0.1:")
    old = page.ask("GET /v1/explain?shard=0").value["owner"]["name"]
    stop(units, first)
    units.admin("tokens", "--replace")
    start(units, "b")
    wait_for("the new unit", lambda: page.ask("GET /v1/explain?shard=0").status == 200, 0.2)
    assert page.ask("GET /v1/explain?shard=0").value["owner"]["name"] != old


def test_v2_no_token_other_user_foreign_site_or_rebound_name_reads_or_changes_objects(units: LocalUnits) -> None:
    unit, page, read_only = start(units), serve(units), serve(units, "--read-only", name="read-only")
    assert call(unit.public, "POST /say/lobby", ["ann", "hi"]).status == 200
    tokens = {f"leasehold_{name}_token": it for name, it in units.tokens().items() if name in ("join", "admin")}
    for route in ROUTES:
        assert call(page.address, route, **tokens).status == 401, route
        for login in ("", page.login[:-1], read_only.login, *tokens.values()):
            assert page.ask(route, leasehold_login=login).status == 401, route
        for origin in ("http://other.example", "http://127.0.0.1:1", "null"):
            assert page.ask(route, Origin=origin).status == 403, route
        for host in ("rebound.example", "127.0.0.1.rebound.example:7469", "localhost.example"):
            assert page.ask(route, Host=host, Origin=f"http://{host}").status == 403, route
    for route in CHANGES:
        refusal = read_only.ask(route)
        assert (refusal.status, "--read-only" in refusal.text) == (403, True)
    for route in (*OF_OBJECTS, CHANGES[0]):
        assert call(unit.address("manager_http"), route, **tokens).status == 404, route
    refusal = call(unit.address("manager_http"), "GET /")
    assert (refusal.error[0], "shard-manager page" in refusal.text) == (401, True)
    assert page.login not in call(page.address, "GET /", Accept="text/html").text
    forwarded = read_only.ask("GET /v1/objects/keys?kind=room", Host="localhost:9", Origin="http://localhost:9")
    assert [it["key"] for it in forwarded.value["objects"]] == ["lobby"]


def test_x7_the_list_has_the_time_of_the_last_change_and_selects_by_it(units: LocalUnits) -> None:
    unit, page = start(units), serve(units)
    assert call(unit.public, "POST /say/lobby", ["ann", "hi"]).status == 200
    [lobby] = page.read("keys?kind=room")["objects"]
    earlier, later = lobby["changed_ms"] - 1000, lobby["changed_ms"] + 1000
    for period, found in (
        (f"changed_since_ms={earlier}&changed_before_ms={later}", [lobby]),
        (f"changed_since_ms={later}", []),
        (f"changed_before_ms={earlier}", []),
    ):
        assert page.read(f"keys?kind=room&{period}")["objects"] == found


def test_v3_looking_makes_no_table_and_no_object_and_an_idle_page_has_no_session(units: LocalUnits) -> None:
    stored = "SELECT (SELECT count(*) FROM pg_attribute), (SELECT count(*) FROM leasehold_objects.objects)"
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND usename IS NOT NULL"
    unit, page = start(units), serve(units)
    wait_for("the unit to make its secret", lambda: page.ask("GET /v1/objects/methods").status == 200, 0.2)
    before = units.sql(stored)
    for part in READS:
        page.read(part)
    assert units.sql(stored) == before
    stop(units, unit)

    # As a service that has never called a method.
    units.sql("SET search_path = leasehold_objects; DROP TABLE messages, lives, secrets, outcomes CASCADE")
    before = units.sql(stored)
    unknown = [it for it in READS if page.ask(f"GET /v1/objects/{it}").status != 200]
    assert (unknown, units.sql(stored)) == (["methods", "problems", "rooms?kind=room"], before)
    wait_for("only this session", lambda: units.sql(sessions) == "1", 0.5)
    assert page.read("kinds")["kinds"] == []


def test_v4_one_of_more_failures_than_status_lists_is_retried_and_each_change_is_logged(units: LocalUnits) -> None:
    unit, page = start(units), serve(units)
    fail(units, unit, page, 40)
    retry = f"{CHANGE}&verb=retry&flag=message&value={page.read('failures')['items'][0]['id']}"
    assert page.ask(f"{retry}&key=other").status == 409
    assert page.ask(f"{retry}&key=lobby").value["text"].endswith("is retried")
    wait_for("one success", lambda: page.counts() == {FAILED: 39}, 0.2)
    logged = r'change requested on the page.*RetryMessage.*outcome="(\w+)"'
    wait_for("the log", lambda: re.findall(logged, page.log.read_text()) == ["refused", "applied"])
    for request, field in (
        (f"{CHANGE}&verb=edit&key=lobby", "verb"),
        (f"{CHANGE}&verb=delete", "flag"),
        (f"{CHANGE}&verb=drop&key=lobby&flag=message&value=x", "value"),
        ("GET /v1/objects/keys?kind=a%20b", "kind"),
        ("GET /v1/objects/keys?kind=room&prefix=%00", "prefix"),
        ("GET /v1/objects/keys?kind=room&changed_since_ms=today", "changed_since_ms"),
        ("GET /v1/objects/object?kind=room&key=a&part=work&limit=1001", "limit"),
    ):
        refusal = page.ask(request)
        assert (refusal.status, field in json.loads(refusal.text)["detail"]) == (400, True), refusal


@pytest.mark.slow
@crowd.each_language
def test_v7_a_page_that_starts_later_has_the_ends_and_the_last_errors(units: LocalUnits, language: str) -> None:
    unit = crowd.start(units, language)
    ends = {"succeeded": 1, "rejected": 3, "failed": 7}
    crowd.make_calls(
        units,
        *((count, "end", "key-#", [how]) for how, count in ends.items()),
        (2, "order", "cy", ["narrow", [["sleep", 1]]]),
        (1, "order", "dan", ["wide", [["keep unknown-quota", 1]]]),
    )
    crowd.await_sum(unit, 2, "objects_task_ends_total", kind="job", task="narrow", outcome="succeeded")
    crowd.await_sum(unit, 1, "objects_task_ends_total", kind="job", task="wide", outcome="failed")
    assert crowd.Scrape(unit).sum("objects_task_ends_total") == 3

    page = serve(units)
    counts = {it["of"]["name"]: it["counts"] for it in page.read("methods")["ends"]["items"]}
    assert (counts["end"], counts["wide"]) == (ends, {"succeeded": 0, "rejected": 0, "failed": 1})
    assert len(page.read("errors?sort=method&kind=job&name=end")["items"]) == 5
    [error] = page.read("errors?sort=task&kind=job&name=wide")["items"]
    assert (error["key"], "unknown-quota" in error["evidence"]["error"]) == ("dan", True), error


def start_steps(units: LocalUnits, language: str) -> Unit:
    return units.up("a", "--key", "path:/rooms/{key}", *STEPS[language]).await_ready()


def await_ends(page: LocalPage, sort: str, **expected: tuple[int, int, int]) -> None:
    """Waits until the steps of `sort` have succeeded, rejected and failed so often."""

    def ends() -> dict[str, tuple[int, ...]]:
        items = [it for it in page.read("methods")["ends"]["items"] if it["of"]["sort"] == sort]
        counts = {it["of"]["name"]: it["counts"] for it in items if it["of"]["name"] in expected}
        return {name: (it["succeeded"], it["rejected"], it["failed"]) for name, it in counts.items()}

    wait_for(f"the ends {expected}", lambda: ends() == expected, 0.2)


def last_error(page: LocalPage, sort: str, name: str) -> tuple[str, str]:
    latest = page.read(f"errors?sort={sort}&kind=room&name={name}")["items"][0]
    return latest["key"], latest["evidence"]["error"].rpartition(": ")[2]


def shown(units: LocalUnits, key: str) -> Any:
    return units.report("objects", "show", "room", key)


@contextmanager
def enter(unit: Unit, key: str) -> Iterator[ClientConnection]:
    with connect(f"ws://{unit.public}/rooms/{key}", proxy=None) as socket:
        assert socket.recv(PATIENCE) == "welcome"
        yield socket


def close_code(socket: ClientConnection) -> int | None:
    with pytest.raises(ConnectionClosed):
        socket.recv(PATIENCE)
    return socket.close_code


@pytest.mark.slow
@pytest.mark.parametrize("language", STEPS)
def test_v8_blocks_are_counted_and_neither_a_404_nor_an_alarm_is_a_failure(units: LocalUnits, language: str) -> None:
    unit, page = start_steps(units, language), serve(units)
    assert call(unit.public, "POST /rooms/clock/alarm").status == 200
    wait_for("the alarm", lambda: shown(units, "clock")["state"]["value"].get("text") == "alarmed", 0.2)

    for how, count, status in (("succeed", 1, 200), ("refuse", 3, 404), ("fail", 7, 500)):
        assert [call(unit.public, f"POST /rooms/lobby/{how}").status for _ in range(count)] == [status] * count
    await_ends(page, "block", open=(2, 3, 7))
    assert last_error(page, "block", "open") == ("lobby", "the block fails as ordered")
    assert len(page.read("errors?sort=block&kind=room&name=open")["items"]) == 5


@pytest.mark.slow
@pytest.mark.parametrize("language", STEPS)
def test_v8_live_steps_connections_and_the_last_end_are_shown(units: LocalUnits, language: str) -> None:
    unit, page = start_steps(units, language), serve(units)
    # The owner knows that the kind is live before it has had an instance.
    wait_for("the kind", lambda: page.read("object?kind=room&key=plan&part=owner")["ends_known_since_ms"], 0.2)

    with enter(unit, "hall"), enter(unit, "hall") as clumsy, enter(unit, "hall"), enter(unit, "plan") as author:
        clumsy.send("fail")
        assert close_code(clumsy) == 1011
        author.send("stored")
        assert author.recv(PATIENCE) == "stored"
        author.send("unsavable")
        assert close_code(author) == 4422
        with connect(f"ws://{unit.public}/rooms/locked", proxy=None) as stranger:
            assert close_code(stranger) == 4403

        with enter(unit, "plan"):
            await_ends(page, "live", load=(3, 1, 0), connect=(5, 0, 0), message=(2, 0, 1), save=(1, 0, 1))
            assert last_error(page, "live", "save") == ("plan", "the save fails as ordered")
            assert last_error(page, "live", "message") == ("hall", "the message fails as ordered")

            rooms = [{"kind": "room", "key": key, "connections": count} for key, count in (("hall", 2), ("plan", 1))]
            live = {"kinds": {"room": {"instances": 2, "connections": 3}}, "largest": rooms, "unknown": []}
            wait_for("the rooms", lambda: page.read("methods")["live"] == live, 0.2)
            assert page.read("rooms?kind=room&after=hall")["objects"] == [{"key": "plan", "connections": 1}]

            plan = shown(units, "plan")["live"]
            assert (plan["in_memory"], plan["connections"], plan["last_end"]["step"]) == (True, 1, "save")
            text = units.admin("objects", "show", "room", "plan")
            assert re.search(r"connections: 1\nlast end .*its save failed\n +error: .*the save fails as ordered", text)

    units.admin("objects", "delete", "room", "plan")

    def cause_of(key: str) -> tuple[bool, str | None]:
        live = page.read(f"object?kind=room&key={key}&part=owner")["live"]
        return live["in_memory"], live["last_end"] and live["last_end"]["cause"]

    wait_for("the delete", lambda: cause_of("plan") == (False, "deleted"), 0.2)
    wait_for("the idle end", lambda: cause_of("hall") == (False, "idle"), 0.2)
    assert cause_of("locked") == (False, "refused")


@pytest.mark.slow
def test_v3_case_106_counts_stop_at_their_bound_and_a_backlog_hides_no_failure(units: LocalUnits) -> None:
    unit, page = start(units), serve(units)
    fail(units, unit, page, 1)
    stop(units, unit)
    units.sql(
        "SET search_path = leasehold_objects; "
        "INSERT INTO objects SELECT 'shop', 'user', n, 0, 1, '0' FROM generate_series(1, 110000) n; "
        "INSERT INTO messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, life) "
        "SELECT n, 'shop', 0, 'room', n, 'room', n, 'task:think', '[]', now(), n FROM generate_series(1, 2000000) n"
    )
    assert page.counts() == {FAILED: 1, ("task:think", "waiting"): 100_001}
    assert page.read("counts")["incomplete"] == ["running", "waiting"]
    assert [it["objects"] for it in page.read("kinds")["kinds"]] == [1, 100_001]
    assert [it["object"]["key"] for it in page.read("failures")["items"]] == ["lobby"]
    waiting = page.read("tasks?kind=room&task=think&state=waiting")
    assert (len(waiting["items"]), waiting["has_more"]) == (50, True)
