"""Joins that must fail, and what they say."""

from typing import Any

import pytest

from system.clients.world import World
from testbed.marks import slow
from testbed.ports import unused_address
from testbed.waiting import wait_for


def failure(world: World, **options: Any) -> tuple[str, str]:
    """The code and the message. The application must end, and leave no holder's socket."""
    app = world.launch("h1", **options)
    ended = app.logs("ended")
    assert app.exit_code() == 1 and not app.events("joined")
    assert not list(world.folder.glob("*/*.sock"))
    return ended.value, ended.why


@pytest.mark.parametrize(
    ("options", "python", "node"),
    [
        ({"stall_timeout": 0.001}, "stall_timeout", "stallTimeoutMs"),
        slow({"grace": -1}, "grace", "graceMs"),
        slow({"max_preparing": "many"}, "max_preparing", "maxPreparing"),
        slow({"weight": 0}, "weight", "weight"),
        slow({"address": "no port"}, "address", "address"),
        slow({"join_token_file": "missing.token"}, "join_token_file", "joinTokenFile"),
        slow({"tls_ca_file": "missing.pem"}, "tls_ca_file", "tlsCaFile"),
        slow({"tls_cert_file": "missing.pem"}, "tls_key_file", "tlsKeyFile"),
        slow({"calls_over_https": True}, "tls_ca_file", "tlsCaFile"),
        slow({"shard_cuont": 4}, "shard_cuont", "shardCuont"),
    ],
    ids=lambda it: next(iter(it)) if isinstance(it, dict) else "",
)
def test_a_wrong_option_is_named_as_the_user_wrote_it(
    world: World, options: dict[str, Any], python: str, node: str
) -> None:
    world.cluster(1)
    _, message = failure(world, **options)
    assert {"python": python, "node": node}[world.language] in message
    assert f"{python}_ms" not in message


@pytest.mark.slow
def test_the_holder_takes_the_timeouts_and_the_clock_allowance(world: World) -> None:
    world.cluster(1)
    world.start("h1", prepare_timeout=30, call_timeout=5, clock_allowance_ppm=2000).holds(1)


@pytest.mark.parametrize("options", [{"shard_count": 8}, {"cluster": "other"}, {"service": "other"}], ids=str)
def test_a_cluster_that_does_not_match_rejects_the_join(world: World, options: dict[str, Any]) -> None:
    world.cluster(1, "cluster.service=conformance")
    code, message = failure(world, **options)
    assert code == "REJECTED" and str(*options.values()) in message


@pytest.mark.slow
def test_a_join_without_a_manager_fails_after_its_timeout_and_names_the_address(world: World) -> None:
    reserved, address = unused_address()
    with reserved:
        code, message = failure(world, managers=address, join_timeout=1.5)
    assert code == "UNREACHABLE" and address in message


def test_a_missing_binary_is_named(world: World) -> None:
    world.cluster(1)
    missing = str(world.folder / "no-such-executor")
    assert missing in failure(world, env={"LEASEHOLD_EXECUTOR": missing})[1]


@pytest.mark.slow
def test_a_second_application_does_not_disturb_the_one_that_uses_a_sidecar(world: World) -> None:
    world.cluster(2)
    _, path = world.sidecar()
    h1 = world.start("h1", socket=path)
    held = h1.holds(2)
    assert failure(world, socket=path, join_timeout=1)[0] == "BUSY"
    wait_for("the holder's answer", lambda: h1.ask("owner_of", key="a"))
    assert h1.held() == held
