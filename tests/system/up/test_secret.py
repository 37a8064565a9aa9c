"""The secret, from which all tokens derive."""

import ssl

import pytest

from system.up.programs import APP, KEY, visit
from testbed.calls import call, passes
from testbed.commands import output
from testbed.ports import unused_address
from testbed.waiting import wait_for

SECRET = "0123456789abcdef-chosen"
MARK = "\ufeff"


def accepts(unit, tokens):
    """Whether its manager does, and whether its gateway does."""
    asked = (("manager_http", "admin"), ("gateway_http", "caller"))
    answers = (call(unit.address(part), "GET /v1/where/a", Authorization=f"Bearer {tokens[it]}") for part, it in asked)
    return [it.status not in (401, 403) for it in answers]


@pytest.mark.slow
def test_u2_running_units_write_a_missing_secret_back(units):
    """A unit that starts meanwhile must not make another."""
    first = units.up("a").await_ready()
    tokens = units.tokens()
    first.freeze()
    assert tokens["secret"] in units.sql("DELETE FROM leasehold.cluster_values RETURNING *")
    second = units.up("b")
    second.await_output("secret")
    first.thaw()
    second.await_ready()
    assert units.tokens() == tokens
    assert accepts(first, tokens) == accepts(second, tokens) == [True, True]


@pytest.mark.slow
def test_u2_units_that_start_together_make_one_secret(units):
    started = [units.up(name) for name in "abcd"]
    assert all(accepts(it.await_ready(), units.tokens()) == [True, True] for it in started)


@pytest.mark.slow
def test_u2_a_replaced_secret_reaches_every_unit_and_fails_no_call(units):
    both = [units.up(name, *KEY, *APP) for name in "ab"]
    units.await_start(*both)
    old, before, counts = units.tokens(), units.assignments(), []
    units.admin("tokens", "--replace")
    wait_for("the new admin token to be accepted", lambda: units.run("rebalance", "resume").returncode == 0)
    new = units.tokens()
    assert not set(old.values()) & set(new.values())

    def only_the_new_count():
        counts.extend(visit(it.public, "ann") for it in both)
        return all(accepts(it, new) + accepts(it, old) == [True, True, False, False] for it in both)

    wait_for("the old tokens to be refused", only_the_new_count, pause=0.5, patience=120)
    units.await_start(units.up("c", *KEY, *APP))
    assert counts == list(range(1, len(counts) + 1))
    kept = {it.address("application") for it in both}
    assert all(new == old for old, new in zip(before, units.assignments(), strict=True) if new["address"] in kept)


@pytest.mark.slow
def test_u2_a_secret_from_the_variable_is_stored_and_another_is_refused(units):
    units.up("a", LEASEHOLD_SECRET=SECRET).await_ready()
    assert units.tokens()["secret"] == SECRET
    other = units.up("b", LEASEHOLD_SECRET=SECRET.upper())
    assert "LEASEHOLD_SECRET" in other.refusal(78)
    assert SECRET not in other.output().lower()


@pytest.mark.slow
@pytest.mark.parametrize("place", ["variable", "file"])
@pytest.mark.parametrize("stored", [None, SECRET, MARK + SECRET], ids=["new", "clean", "stored by 0.1.3"])
def test_u2_a_byte_order_mark_is_no_part_of_a_secret_unless_it_is_stored(units, place, stored):
    def start(name, **variables):
        (units.folder / "shop.secret").write_text(written := f"{MARK}{SECRET}\r\n")
        variables["LEASEHOLD_SECRET"] = written if place == "variable" else None
        unit = units.up(name, "--peers", "127.0.0.1", "--state-dir", units.folder, **variables)
        unit.await_output("the unit runs")
        return unit

    if stored:
        start("first").kill()
        units.sql(f"UPDATE leasehold.cluster_values SET value = '{stored}' WHERE name = 'secret'")
    unit, tokens = start("a"), units.tokens()
    assert (tokens["secret"], accepts(unit, tokens)) == (stored or SECRET, [True, True])
    reserved, address = unused_address()
    with reserved:
        assert accepts(start("offline", LEASEHOLD_STORE=f"postgres://app@{address}/shop"), tokens) == [True, True]


@pytest.mark.slow
def test_u2_tls_protects_the_other_ports_and_reaches_the_application(units):
    for words in (("ca",), ("cert", "unit", "127.0.0.1")):
        output(units.attempt("shard-manager", "tls", *words))
    files = {"ca_file": "ca.pem", "cert_file": "unit.pem", "key_file": "unit.key"}
    tls = [f"--set=tls.{key}=certs/{file}" for key, file in files.items()] + ["--set=tls.client_auth=required"]
    units.command_flags = lambda: tls
    both = [units.up(name, *tls, *KEY, *APP) for name in "ab"]
    units.await_start(*both)
    assert [visit(it.public, "ann") for it in both] == [1, 2]
    context = ssl.create_default_context(cafile=units.folder / "certs/ca.pem")
    for address in map(both[0].address, ("manager_http", "gateway_http")):
        assert passes(address, "/livez", context) and not passes(address, "/livez")


@pytest.mark.slow
def test_t9_in_a_transition_units_with_and_without_the_operators_certificates_work_together(units):
    for words in (("ca",), ("cert", "unit", "127.0.0.1")):
        output(units.attempt("shard-manager", "tls", *words))
    tls = [f"--set=tls.{it}" for it in ("ca_file=certs/ca.pem", "cert_file=certs/unit.pem", "key_file=certs/unit.key")]
    first = units.up("a", *KEY, *APP).await_ready()
    second = units.up("b", *tls, "--set=security.transition=true", *KEY, *APP)
    units.await_start(second)
    assert [visit(it.public, "ann") for it in (first, second)] == [1, 2]


@pytest.mark.slow
def test_u2_the_public_port_asks_for_a_token_of_the_user_but_not_on_its_health_path(units):
    output(units.attempt("shard-manager", "token", "caller.token"))
    token = (units.folder / "caller.token").read_text().strip()
    unit = units.up("a", "--set", "route.token_file=caller.token", *KEY, *APP).await_ready()
    for path in ("/visits/ann", "/about"):
        assert call(unit.public, f"GET {path}").status == 401
        assert call(unit.public, f"GET {path}", Authorization=f"Bearer {token}").status == 200
    assert call(unit.public, "GET /about", Authorization=f"Bearer {token}").value["login"] is None


@pytest.mark.slow
def test_u2_commands_say_that_no_unit_runs_and_ask_no_default_address(units):
    units.up("a").await_ready()
    units.stop("a")
    refused = units.run("status")
    assert refused.returncode == 69 and "no unit of shop runs" in refused.stderr, refused.stderr
