"""The holder's lines for objects, as docs/internals/holder.md has them, without a package."""

import itertools
import json
import socket
import tomllib
from typing import Any

import pytest

from system.objects.cluster import HOUR_MS, MIB, SHARDS, Cluster, Row, now_ms
from testbed.clusters.local import LONG
from testbed.paths import ROOT
from testbed.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.only("python")  # The language plays no part.

Line = dict[str, Any]


class Connection:
    def __init__(self, cluster: Cluster, path: str, **hello: object) -> None:
        self.socket = cluster.resources.enter_context(socket.socket(socket.AF_UNIX))
        self.socket.settimeout(PATIENCE)
        wait_for("the holder to listen", lambda: self.socket.connect_ex(path) == 0)
        self.answers, self.numbers = cluster.resources.enter_context(self.socket.makefile("rb")), itertools.count(1)
        self.hello = self.ask({"type": "hello", "version": 1, "application": "a"} | hello)

    def send(self, line: Line) -> None:
        """A field whose value is `...` is left out."""
        fields = {name: it for name, it in ({"line": next(self.numbers)} | line).items() if it is not ...}
        self.socket.sendall(json.dumps(fields).encode() + b"\n")

    def receive(self) -> Line:
        return json.loads(self.answers.readline())

    def ask(self, line: Line) -> Line:
        self.send(line)
        return self.receive()


class Client:
    """It has every shard. Its lines are about one key."""

    def __init__(self, cluster: Cluster) -> None:
        cluster.cluster(SHARDS)
        self.cluster, self.path, self.key = cluster, cluster.sidecar()[1], cluster.key(0)
        times = dict.fromkeys(["grace_ms", "stall_timeout_ms", "store_timeout_ms"], int(1000 * LONG))
        options = {"managers": cluster.manager_grpc, "name": "h1", "store": cluster.store, **times}
        self.claims, self.seen, self.have = Connection(cluster, self.path, options=options), 0, {}
        wait_for("every shard", lambda: len(self.claim()) == SHARDS)
        self.claim()

    def claim(self) -> dict[str, int]:
        shards = self.claims.ask({"type": "claim", "seen": self.seen, "have": self.have})
        self.seen, self.have = shards["answer"], shards.get("own", {})
        return self.have

    def connect(self, **hello: object) -> Connection:
        return Connection(self.cluster, self.path, **{"channel": "objects"} | hello)

    def line(self, name: str, **fields: object) -> Line:
        return {"type": name, "kind": "counter", "key": self.key, "epoch": self.have["0"]} | fields

    def commit(self, **fields: object) -> Line:
        return self.line("commit", version=0, json='{"n":1}') | fields


@pytest.fixture
def client(fresh: Cluster) -> Client:
    return Client(fresh)


def test_the_requests_of_an_object_are_carried_out_in_order(client: Client) -> None:
    objects, alarm = client.connect(), now_ms() + HOUR_MS
    assert objects.hello["holder"] == client.claims.hello["holder"]
    exchange = [
        (client.line("load", unknown_field=1), {"type": "object", "version": 0}),
        (client.line("result", idempotency_key="r"), {"type": "result"}),
        (client.commit(alarm=alarm, idempotency_key="r", result="[1]"), {"type": "committed", "version": 1}),
        (client.line("commit", version=1, bytes="AP8="), {"type": "committed", "version": 2}),
        (client.line("load"), {"type": "object", "version": 2, "bytes": "AP8=", "alarm": alarm}),
        (client.line("commit", version=2, alarm=None), {"type": "committed", "version": 3}),
        (client.line("load"), {"type": "object", "version": 3, "bytes": "AP8="}),
        (client.line("commit", version=3, delete=True), {"type": "committed", "version": 0}),
        (client.line("result", idempotency_key="r"), {"type": "result", "result": "[1]"}),
    ]
    objects.send({"type": "unknown_type"})
    for number, (line, _) in enumerate(exchange, 10):
        objects.send(line | {"line": number})
    answers = sorted((objects.receive() for _ in exchange), key=lambda it: it["to"])
    stamps = [it.pop("stamp", None) for it in answers]
    assert len(set(stamps) - {None}) == 3, "each load has its own, and a commit without a base has none"
    assert answers == [expected | {"to": number} for number, (_, expected) in enumerate(exchange, 10)]


def test_a_bad_value_fails_only_its_request(client: Client) -> None:
    objects, invalid = client.connect(), ("INVALID_FIELD", "INVALID_STATE")
    for fields, named in [
        ({"kind": "a b"}, "kind"),
        ({"key": ""}, "key"),
        ({"key": "a\0"}, "key"),
        ({"key": "k" * 1025}, "key"),
        ({"json": "{"}, "json"),
        ({"json": json.dumps("x" * 4 * MIB)}, "state"),
        ({"json": ..., "alarm": 1}, "state"),
        ({"json": ..., "bytes": "?"}, "bytes"),
        ({"bytes": "AA=="}, "bytes"),
        ({"alarm": 2**62}, "alarm"),
        ({"idempotency_key": "r"}, "result"),
        ({"idempotency_key": "r", "result": "{"}, "result"),
        ({"idempotency_key": "", "result": "1"}, "idempotency"),
        ({"result": "1"}, "idempotency"),
    ]:
        error = objects.ask(client.commit(**fields))
        assert error.get("code") in invalid and "to" in error and named in error["message"].lower(), (named, error)
    assert objects.ask(client.commit(epoch=client.have["0"] + 1))["code"] == "TURN_CANCELLED"
    assert objects.ask(client.commit(version=5))["code"] == "VERSION_CONFLICT"
    assert objects.ask(client.commit(version=2**63 - 1))["code"] in ("VERSION_CONFLICT", *invalid)
    assert client.cluster.sql("SELECT key FROM objects UNION SELECT key FROM results") == []
    assert objects.ask(client.commit())["version"] == 1


@pytest.mark.only("sqlite")
def test_the_hello_names_the_release_and_still_has_what_the_packages_of_0_1_7_read(client: Client) -> None:
    release = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    for hello in (client.claims.hello, client.connect().hello):
        assert (hello["release"], hello["resumes"]) == (release, True)
        assert {"calls", "tasks", "figures"} <= set(hello["features"])


@pytest.mark.only("sqlite")
def test_an_error_and_an_outcome_say_in_fields_what_is_wrong(client: Client) -> None:
    objects = client.connect(runs=True)

    def facts(answer: Line) -> Line:
        return {name: answer[name] for name in ("too_large", "held", "field") if name in answer}

    def call(**end: object) -> Line:
        run = objects.ask(client.line("call", epoch=..., method="add", args="[]", timeout_ms=int(1000 * LONG)))
        return objects.ask({"type": "ran", "run": run["run"], **end})

    def failed(message: str) -> str:
        return json.dumps({"error": {"name": "Full", "message": message}})

    assert facts(objects.ask(client.commit(key=""))) == {"field": "key"}
    assert facts(objects.ask(client.commit(version=5))) == {}
    large = objects.ask(client.commit(json=json.dumps("x" * 4 * MIB)))
    assert facts(large) == {"too_large": True} and large["message"].endswith(" [TOO_LARGE]")

    assert facts(call(outcome=failed("no room [TOO_LARGE]"))) == {"too_large": True}
    assert facts(call(outcome=failed("a bug"))) == {}
    assert facts(call(outcome='{"result":"no room [TOO_LARGE]"}')) == {}
    held = "its method add has stopped processes, and is held; try again later"
    assert facts(call(code="OVERLOADED", message=held)) == {"held": True}
    assert facts(call(code="OVERLOADED", message="too many wait")) == {}


@pytest.mark.only("sqlite")
def test_a_bad_line_is_named_and_costs_no_shard(client: Client) -> None:
    have = client.have
    wrong = [("key", 7), ("key", ...), ("epoch", -1), ("epoch", "1"), ("version", 0.5), ("version", ...), ("json", {})]
    lines = [(field, client.commit(**{field: value})) for field, value in wrong]
    lines += [("max", {"type": "alarms", "kind": "counter", "max": most}) for most in (0, 4097)]
    for field, line in lines:
        error = client.connect().ask(line)
        assert error.get("code") in ("BAD_LINE", "INVALID_FIELD") and field in error["message"], (line, error)
    for text in (b"{\n", b"\xff\n", b"x" * (32 * MIB + 1)):
        objects = client.connect()
        objects.socket.sendall(text)
        assert objects.receive()["code"] == "BAD_LINE"
    assert client.claim() == have
    assert client.connect().ask(client.commit())["version"] == 1


@pytest.mark.only("sqlite")
def test_another_application_gets_no_objects(client: Client) -> None:
    objects = client.connect()
    assert client.connect(application="another").hello["type"] == "error"
    assert objects.ask(client.commit())["version"] == 1


def test_a_new_connection_closes_the_last_and_repeats_its_alarms(client: Client) -> None:
    first, due, subscribe = client.connect(), now_ms(), {"type": "alarms", "kind": "counter", "max": 1}
    assert first.ask(client.commit(alarm=due))["version"] == 1
    assert first.ask(subscribe) == client.line("alarm", alarm=due)
    assert client.connect().ask(subscribe) == client.line("alarm", alarm=due)
    assert first.answers.read() == b""


def test_k5_a_load_waits_for_a_commit_of_the_last_connection(client: Client) -> None:
    first, other = client.connect(), client.line("load", key=client.cluster.key(0))
    assert first.ask(client.line("load"))["version"] == 0
    with client.cluster.writers_blocked():
        first.send(client.commit())
        assert first.ask(other)["version"] == 0
        second = client.connect()
        second.send(client.line("load"))
        assert second.ask(other | {"line": 99})["to"] == 99
    assert second.receive()["version"] == 1
    assert client.cluster.row(client.key) == Row(1, 1)


@pytest.mark.slow
def test_no_claim_waits_for_a_blocked_commit_unread_states_or_half_a_line(client: Client) -> None:
    objects, have, large = client.connect(), client.have, json.dumps("x" * 3 * MIB)
    assert objects.ask(client.commit(json=large))["version"] == 1
    with client.cluster.writers_blocked():
        objects.send(client.commit(key=client.cluster.key(0), json=large))
        for _ in range(3):
            objects.send(client.line("load"))
        objects.socket.sendall(b'{"type":"commit",')
        assert objects.answers.peek(1)
        assert client.claim() == have
    assert sorted(objects.receive()["type"] for _ in range(4)) == ["committed", "object", "object", "object"]


def test_u9_operate_does_nothing_unless_an_operator_has_asked_for_it(client: Client) -> None:
    objects = client.connect(operations=True)
    assert "operations" in objects.hello["features"]
    assert objects.ask(client.commit())["version"] == 1
    assert objects.ask(client.line("operate", run=1))["code"] == "TURN_CANCELLED"
    assert client.cluster.row(client.key) == Row(1, 1)


@pytest.mark.slow
def test_u9_a_long_turn_is_stuck_from_30_s_on_and_ends_with_its_connection(client: Client) -> None:
    objects, turn = client.connect(operations=True), client.line("", waiting=0)
    others = [turn | {"kind": "young", "ms": 29_999}, turn | {"kind": "", "ms": 30_000}]
    objects.send({"type": "long_turns", "turns": [turn | {"ms": 30_000}, *others]})
    client.cluster.shows(("turn stuck", client.key))
    client.connect()
    client.cluster.shows()
