"""HTTPS behind the gateway, and in front of it."""

import http.client
import re

import pytest

from system.up.programs import APP, SOURCE, key_of
from testbed.calls import call, passes
from testbed.clusters.units import LocalUnits
from testbed.commands import output
from testbed.paths import BIN, NODE, PYTHON, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import PATIENCE, wait_for

WORKERS = {
    "python": (PYTHON, SOURCE, "worker"),
    "node": (NODE, SOURCE.with_name("worker.mjs")),
    "rust": (BIN / "examples/up-worker",),
}


@pytest.mark.slow
def test_u1_calls_check_executors_by_route_ca_file_and_server_name(units: LocalUnits) -> None:
    for words in (("ca",), ("cert", "app", "shop.test")):
        output(units.attempt("shard-manager", "tls", *words))
    route = [f"--set=route.{it}" for it in ("forward=https", "ca_file=certs/ca.pem", "server_name=shop.test")]
    both = [units.up(name, *route, "--", PYTHON, SOURCE.with_name("https_app.py")) for name in "ab"]
    units.await_start(*both)
    key = key_of(units, both[0])
    assert [call(it.public, f"GET /{key}").value for it in both] == [1, 2]
    for name, command in WORKERS.items():
        units.up(name, *route, "--worker", "--", *command).await_output("the worker has counted")
        units.stop(name)
    delete = ("objects", "delete", "visits", key, "--calls-over-https", "--calls-ca-file", "certs/ca.pem")
    assert "certificate" in units.run(*delete).stderr
    units.admin(*delete, "--calls-server-name", "shop.test")
    assert call(both[1].public, f"GET /{key}").value == 1


@pytest.mark.slow
def test_the_compose_files_give_the_application_the_callers_address_and_scheme(units: LocalUnits) -> None:
    """127.0.0.1 stands for the private network, and 127.0.0.9 for a caller outside it."""
    ranges = dict(re.findall(r"(\w+): (10\.0\.0\.0/8.*)", (ROOT / "deploy/up/compose.yaml").read_text()))
    # Without the variable, uvicorn would trust loopback.
    variables = {"FORWARDED_ALLOW_IPS": "::1"} | {name: f"{it},127.0.0.0/31" for name, it in ranges.items()}
    unit, balancer = units.up("a", *APP, **variables).await_ready(), f"127.0.0.1:{free_port()}"
    text = (ROOT / "deploy/up/haproxy.cfg").read_text().replace("bind :8080", f"bind {balancer}")
    text = re.sub(r"server-template .*", f"server unit {unit.public}", re.sub(r"\nresolvers .*(\n .*)*", "", text))
    (units.folder / "haproxy.cfg").write_text(text)
    haproxy = Child(units, "haproxy", ["/usr/sbin/haproxy", "-db", "-n", 100, "-f", "haproxy.cfg"])
    wait_for("HAProxy", lambda: haproxy.must_run() or passes(balancer, "/readyz"))
    for claims, scheme in (({"X_Forwarded_For": "192.0.2.1"}, "http"), ({"X_Forwarded_Proto": "https"}, "https")):
        caller = http.client.HTTPConnection(balancer, timeout=PATIENCE, source_address=("127.0.0.9", 0))
        seen = call(caller, "GET /about", **claims).value
        assert (seen["client"], seen["url"]) == ("127.0.0.9", f"{scheme}://{balancer}/about")
