"""Programs and scripts written against a release work with today's packages and binaries. See tests/compat."""

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from system.clients.world import World
from testbed.calls import call
from testbed.commands import run
from testbed.paths import BIN, NODE, ROOT
from testbed.ports import unused_address
from testbed.processes import Child
from testbed.waiting import PATIENCE, wait_for

once = pytest.mark.parametrize("world", ["python"], indirect=True)

COMPAT = ROOT / "tests/compat"
# Its surface includes those of the earlier releases.
LATEST = COMPAT / "6d4bd46"
PACKAGE = ROOT / "clients/typescript"
SURFACE = json.loads((LATEST / "surface.json").read_text())
POST = ("curl", "-sS", "--noproxy", "*", "-X", "POST")
KINDS = {dict: "object", list: "list", str: "text", int: "number", float: "number", bool: "bool"}
# Names in surface.json, and the commands of shard-manager that print them, in the order in which they run.
COMMANDS = {
    "status": "status",
    "shards": "shards",
    "executors": "executors",
    "explain TYPE/ID": "explain counter/a",
    "history": "history",
    "quota set api": "quota set api --rate 600/min",
    "quota set jobs": "quota set jobs --concurrency 2 --linger 1h",
    "quota set mails": "quota set mails --capacity 9 --renews monthly",
    "quota explain": "quota explain jobs",
    "quota remove": "quota remove api",
    "rebalance plan": "rebalance plan",
    "rebalance pause": "rebalance pause",
    "pin": "pin 0 --to ada",
    "unpin": "unpin 0",
    "rebalance resume": "rebalance resume",
    "undrain": "undrain ada",
    "park": "park 0",
    "unpark": "unpark 0",
}


def programs(ending: str) -> list[str]:
    return sorted(str(it.relative_to(COMPAT)) for it in COMPAT.glob(f"*/clients/*.{ending}"))


def run_client(world: World, *command: Any) -> None:
    quotas = ("quota.jobs.concurrency=1", "quota.budget.capacity=10", "quota.budget.when_exhausted=reject")
    world.cluster(4, "cluster.name=shop", *quotas, lease=12)
    path = {"PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}"}
    client = Child(world, "client", [*command, world.manager_grpc, world.sidecar()[1]], path)
    assert client.popen.wait(2 * PATIENCE) == 0, client.log.read_text()
    assert re.search(r"^\d+$", client.log.read_text(), re.MULTILINE), "it ended before it printed its count of checks"


@once
@pytest.mark.parametrize("program", programs("py"))
def test_a_released_python_program_runs(world: World, program: str) -> None:
    run_client(world, sys.executable, "-B", COMPAT / program)


@pytest.mark.parametrize("world", ["node"], indirect=True)
@pytest.mark.parametrize("program", programs("mts"))
def test_the_released_typescript_service_compiles_and_runs(world: World, program: str) -> None:
    shutil.copy(COMPAT / program, world.folder / "service.mts")
    (world.folder / "node_modules/@types").mkdir(parents=True)
    (world.folder / "node_modules/leasehold").symlink_to(PACKAGE)
    (world.folder / "node_modules/@types/node").symlink_to(PACKAGE / "node_modules/@types/node")
    options = {"strict": True, "target": "es2022", "lib": ["esnext"], "module": "nodenext", "types": ["node"]}
    (world.folder / "tsconfig.json").write_text(json.dumps({"compilerOptions": options}))
    run(NODE, PACKAGE / "node_modules/.bin/tsc", "--project", world.folder)
    run_client(world, NODE, "service.mjs")


def test_every_released_flag_is_accepted() -> None:
    for command, flags in SURFACE["flags"].items():
        binary, *words = command.split()
        # A flag may be given only once. The flags before --help are parsed.
        distinct = {flag[0]: flag for flag in flags}.values()
        run(BIN / binary, *words, *(word for flag in distinct for word in flag), "--help")


def test_every_released_configuration_key_is_accepted(tmp_path: Path) -> None:
    for words in (["ca"], ["cert", "cert", "compat"]):
        run(BIN / "shard-manager", "tls", *words, "--dir", tmp_path)
    (tmp_path / "cert.key").rename(tmp_path / "key.pem")
    for name in ("password", "join.token", "admin.token", "caller.token"):
        (tmp_path / name).write_text(name * 8)
    (tmp_path / "credentials").write_text("[default]\naws_access_key_id = a\naws_secret_access_key = b\n")
    for role, keys in json.loads((LATEST / "every-key.json").read_text()).items():
        binary, *flags = role.partition("#")[0].split()
        values = keys | {key: "FILES/ca.pem" for key in keys if key.endswith("ca_file")}
        settings = [f"--set={key}={value.replace('FILES', str(tmp_path))}" for key, value in values.items()]
        run(BIN / binary, *settings, "config", *flags, "check")
        shown = json.loads(run(BIN / binary, *settings, "config", *flags, "show", "--json"))
        assert [*differences(shown, SURFACE[f"{role} config show"]), *keys.keys() - {it["key"] for it in shown}] == []


def test_the_settings_of_up_keep_their_released_fields() -> None:
    reserved, address = unused_address()
    with reserved:
        shown = run(BIN / "shard-manager", "up", "--show", "--json", "--address=127.0.0.1", f"--store=postgres://{address}")
    assert list(differences(json.loads(shown), SURFACE["up --show"])) == []


def differences(value: Any, shape: dict[str, list[str]], path: str = "") -> Iterator[str]:
    """Released fields that `value` lacks, or has with another type. Null and an empty list fit any shape."""
    if value is None or shape.get(path, ["null"]) == ["null"]:
        return
    if KINDS[type(value)] not in shape[path]:
        yield f"{path} is {value!r}, not {shape[path]}"
    elif isinstance(value, list):
        for item in value:
            yield from differences(item, shape, f"{path}[]")
    elif isinstance(value, dict):
        for field in shape:
            if name := re.fullmatch(rf"{re.escape(path)}\.(\w+)", field):
                yield from differences(value[name[1]], shape, field) if name[1] in value else [f"{field} is missing"]


@once
def test_json_keeps_its_released_fields(world: World) -> None:
    world.cluster(4)
    settings = (f"executor.managers={world.manager_grpc}", "executor.name=ada", "oplog.url=sqlite:oplogs")
    world.serve("ada", "shard-executor", "serve", *settings)
    gateway, texts = world.gateway(), {}
    for name, *words in (["invoke", "counter/a", "increment"], ["agents"], ["delete", "counter/a"]):
        texts[name] = run(BIN / "shard-executor", name, *words, "--json", "--manager", world.manager_grpc)
    texts["GET /v1/status"] = call(world.manager_http, "GET /v1/status").text
    texts["a routed problem"] = run(*POST, f"http://{gateway}/v1/agents/counter/a/absent")
    texts["GET /v1/where"] = call(gateway, "GET /v1/where/a").text
    texts |= {name: world.run(*line.split(), "--json").stdout for name, line in COMMANDS.items()}
    texts["a reservation"] = run(*POST, f"http://{gateway}/v1/quotas/mails/reservations")
    assert [f"{name}: {it}" for name, text in texts.items() for it in differences(json.loads(text), SURFACE[name])] == []


@once
def test_the_access_log_and_the_problem_of_a_parked_shard_keep_their_released_fields(world: World) -> None:
    world.cluster(1)
    world.start("ada").holds(1)
    origin = "https://app.example.com"
    gateway = world.gateway("route.access_log=true", f"route.cors_origins={origin}")
    log = world.processes["gateway"].log
    assert call(gateway, "GET /keys/a", X_Request_Id="7").status == 200
    line = wait_for("the access log", lambda: re.search(r"(.*leasehold::access.*)\n", log.read_text()))[1]
    assert list(differences(json.loads(line), SURFACE["a line of the access log"])) == []
    world.admin("park", 0)
    wait_for("the gateway to know", lambda: "parked" in call(gateway, "GET /keys/a").text)
    status, headers, _ = call(gateway, "GET /keys/a", Origin=origin)
    assert (status, headers["Access-Control-Allow-Origin"]) == (503, origin)
    problem = run(*POST, f"http://{gateway}/v1/agents/counter/a/get")
    assert list(differences(json.loads(problem), SURFACE["a parked shard's problem"])) == []
