"""A service with all the settings of 0.1.7's checklist runs unchanged (A1)."""

import pytest

from system.up.programs import KEY, SOURCE, listed
from testbed.calls import call
from testbed.clusters.units import LocalUnits
from testbed.commands import output
from testbed.paths import NODE, PYTHON

PROGRAMS = {"python": (PYTHON, SOURCE.with_name("checklist.py")), "node": (NODE, SOURCE.with_name("checklist.mjs"))}
TLS = [
    "--set=tls.ca_file=certs/ca.pem",
    "--set=tls.cert_file=certs/unit.pem",
    "--set=tls.key_file=certs/unit.key",
    "--set=tls.client_auth=required",
]
FLAGS = [
    *TLS,
    "--set=leadership.demotion_time=45s",
    "--set=route.forward=https",
    "--set=route.ca_file=certs/ca.pem",
    "--set=route.token_file=caller.token",
    "--set=route.trusted_proxies=127.0.0.1",
    "--set=route.underscores_in_headers=drop",
    "--bind=127.0.0.1",
    "--max-sessions=4",
    "--exit-on-refused-password",
]
VARIABLES = {"LEASEHOLD_SECRET": "0123456789abcdef-chosen", "LEASEHOLD_HIDE_METRIC_KEYS": "true"}


@pytest.mark.slow
@pytest.mark.parametrize("language", PROGRAMS)
def test_a1_a_service_that_follows_the_checklist_of_0_1_7_runs_unchanged(units: LocalUnits, language: str) -> None:
    for words in (("tls", "ca"), ("tls", "cert", "unit", "127.0.0.1"), ("token", "caller.token")):
        output(units.attempt("shard-manager", *words))
    token = (units.folder / "caller.token").read_text().strip()
    units.command_flags = lambda: TLS

    started = [
        units.up(name, *FLAGS, f"--state-dir=state-{name}", *KEY, "--", *PROGRAMS[language], **VARIABLES, **peers)
        for name, peers in zip("abc", listed(3), strict=True)
    ]
    units.await_start(*started)

    def get(unit, path):
        return call(unit.public, f"GET {path}", Authorization=f"Bearer {token}")

    assert call(started[0].public, "GET /visits/ann").status == 401
    for unit in started:
        assert [get(it, "/visits/ann").value["visits"] for it in started] == [1, 2, 3]
        assert get(unit, "/close/ann").status == 200
    assert units.run("status").returncode == 0
