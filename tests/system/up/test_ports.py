"""Where a request goes, and what each port serves to whom."""

import json

import pytest

from system.up.programs import APP, KEY, about, key_of
from testbed.calls import call
from testbed.clusters.units import LocalUnits
from testbed.commands import run
from testbed.ports import free_port

# What a gateway or a manager serves.
OUR_PATHS = ("/", "/metrics", "/livez", "/leaderz", "/v1/status", "/v1/where/ann", "/v1/presence/a", "/v1/tunnel")


def test_u1_a_request_goes_to_its_keys_owner_and_without_a_key_to_the_units_own_application(pair):
    for unit in pair.units.values():
        own = unit.application().pid
        assert {about(unit)["pid"] for _ in range(20)} == {own}
        assert {about(it, f"/about?who={key_of(pair, unit)}")["pid"] for it in pair.units.values()} == {own}


def test_u2_the_application_gets_the_callers_own_authorization(pair):
    unit = pair.units["a"]
    for path in ("/about", *(f"/about?who={key_of(pair, it)}" for it in pair.units.values())):
        assert about(unit, path, Authorization="Bearer mine")["login"] == "Bearer mine", path


def test_u2_the_public_port_serves_nothing_of_ours_but_the_health_path(pair):
    a, b = pair.units.values()
    admin = {"Authorization": f"Bearer {pair.tokens()['admin']}"}
    for path in OUR_PATHS:
        assert about(a, path)["path"] == about(a, path, **admin)["path"] == path
    for path in ("/v1/quotas/api/reservations", "/v1/agents/counter/a/get", "/leasehold.v1.AgentService/Invoke"):
        assert call(a.public, f"POST {path}", {}).value["path"] == path
    assert (about(b, "/readyz")["path"], about(a, "/-/up")["path"]) == ("/readyz", "/-/up")
    assert call(a.public, "POST /.well-known/leasehold-call", {}).status == 404


def test_u2_a_caller_cannot_choose_its_key(pair):
    a, b = pair.units.values()
    mine, theirs = key_of(pair, a), key_of(pair, b)
    for path, key in (("/about", None), (f"/about?who={mine}", mine)):
        seen = about(a, path, Leasehold_Key=theirs)
        assert (seen["key"], seen["pid"]) == (key, a.application().pid)
    assert call(a.public, "GET /readyz", Leasehold_Key=theirs).text.strip() == "ready"


@pytest.mark.parametrize(
    ("part", "request_line", "admitted"),
    [
        ("manager_http", "GET /v1/status", {"join", "admin"}),
        ("manager_http", "GET /v1/where/ann", {"join", "admin"}),
        ("manager_http", "POST /v1/drain", {"admin"}),
        ("manager_http", "GET /metrics", None),
        ("manager_http", "GET /livez", None),
        ("gateway_http", "GET /v1/where/ann", {"caller"}),
        ("gateway_http", "POST /v1/quotas/api/reservations", {"caller"}),
        ("gateway_http", "GET /metrics", None),
    ],
)
def test_u2_the_other_ports_ask_for_tokens(pair, part, request_line, admitted):
    """`None` admits everybody. The bodies are invalid, so nothing changes."""
    tokens = pair.tokens() | {"wrong": "0" * 64}
    assert len(set(tokens.values())) == 5
    callers = {name: {"Authorization": f"Bearer {it}"} for name, it in tokens.items()}
    callers |= {"join": {"Leasehold_Join_Token": tokens["join"]}, "nobody": {}}
    for unit in pair.units.values():
        statuses = {name: call(unit.address(part), request_line, **it).status for name, it in callers.items()}
        assert {name for name, it in statuses.items() if it not in (401, 403)} == (admitted or set(callers)), statuses


def test_u2_grpc_asks_for_tokens(pair):
    def attempt(*words, token=None):
        flags = ["--manager", pair.units["a"].address("manager_grpc")]
        if token:
            (file := pair.folder / "token").write_text(pair.tokens()[token])
            file.chmod(0o600)
            flags.append(f"--set=cluster.join_token_file={file}")
        return pair.attempt("shard-manager", *words, *flags).returncode

    assert (attempt("executors"), attempt("executors", token="caller"), attempt("executors", token="join")) == (77, 77, 0)
    assert attempt("rebalance", "resume", token="join") == 77


def test_u2_commands_find_the_leader_and_their_token_from_store_and_name(pair):
    assert "All 16 shards are served" in pair.admin("status")
    pair.admin("rebalance", "resume")
    variables = ("env", f"DATABASE_URL={pair.store}", f"LEASEHOLD_NAME={pair.name}", pair.bin / "shard-manager")
    status = json.loads(run(*variables, "status", "--json"))
    assert (status["cluster"], status["security"], status["problems"]) == ("shop", [], [])
    unknown = pair.attempt("shard-manager", "status", "--store", pair.store, "--name", "shpo")
    assert unknown.returncode == 64 and "in this database: shop" in unknown.stderr


def test_u2_no_log_has_the_secret_or_a_token(pair):
    logs = "".join(it.output() for it in pair.units.values())
    assert logs and [name for name, it in pair.tokens().items() if it in logs] == []


def test_u6_without_peers_every_unit_is_a_manager_and_status_says_what_that_costs(pair):
    status = pair.report("status")
    assert len(status["managers"]) == 2
    [note] = [str(it) for it in status["notes"] if "--peers" in str(it)]
    assert all(word in note for word in ("database is away", "sessions", "failover")), note


def test_f11_bind_keeps_the_public_port_from_other_addresses(units):
    unit = units.up("a", "--bind", "127.0.0.1", *APP).await_ready()
    with pytest.raises(ConnectionRefusedError):
        call(f"127.0.0.2:{unit.port}", "GET /readyz")
    assert "--bind" in units.up("b", "--bind", "localhost:80", *APP).refusal(64)


def test_f11_a_small_limit_of_connections_leaves_the_cluster_its_own(units):
    unit = units.up("a", "--set=limits.connections=1", *KEY, *APP).await_ready()
    assert "All 16 shards are served" in units.admin("status")
    assert call(unit.public, "GET /visits/ann").value["visits"] == 1


def test_f13_the_log_has_what_the_caller_is_not_told(units):
    settings = ("--set=route.access_log=true", "--set=route.trusted_proxies=127.0.0.1")
    unit = units.up("a", *KEY, *settings, *APP).await_ready()
    proxied = {"X_Forwarded_For": "192.0.2.66, 192.0.2.7", "X_Request_Id": "r-4711"}
    answer = call(unit.public, "GET /visits/secret?sleep_ms=300", Leasehold_Timeout="100ms", **proxied)
    assert answer.status in (503, 504) and "127.0.0.1" not in answer.text + str(answer.headers)

    unit.await_output("leasehold::access")
    for mark in ("the gateway answered a request with an error", "leasehold::access"):
        [line] = [it for it in unit.output().splitlines() if mark in it]
        assert all(it in line for it in ("caller=192.0.2.7 ", "r-4711", "/visits/{key}", "owner=127.0.0.1-")), line
        assert "secret" not in line

    for _ in range(50):
        assert call(unit.public, "GET /", Leasehold_Timeout="never").status == 400
    about(unit, "/last")
    unit.await_output('path="/last"')
    assert sum("WARN" in it and "INVALID_FIELD" in it for it in unit.output().splitlines()) == 10
    assert "route.trusted_proxies" not in unit.output()


def test_f13_only_the_log_has_the_address_at_which_the_application_does_not_answer(units: LocalUnits) -> None:
    unit = units.up("a", *APP, APP_PORT=free_port())

    unit.await_health("does not answer")
    assert unit.health() == "not ready: the application does not answer; let it listen on HOST and PORT"
    unit.await_output(f"does not answer at {unit.address('application')}")


def test_f13_dropped_forwarding_headers_get_one_warning_that_names_the_setting(pair):
    unit = pair.units["a"]
    for _ in range(5):
        assert about(unit, X_Forwarded_Proto="https")["url"].startswith("http://")
    unit.await_output("route.trusted_proxies")
    assert unit.output().count("route.trusted_proxies") == 1
