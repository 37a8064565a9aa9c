"""Methods are not public (M4)."""

import subprocess
import time

import pytest

from system.objects.cluster import MIB, SHARDS, Cluster, note, tell
from system.objects.front import CALL_PATH, Front, Request, proved
from testbed.calls import answer
from testbed.commands import attempt, run
from testbed.paths import BIN
from testbed.ports import free_port
from testbed.waiting import PATIENCE, wait_for

NOTICED_WITHIN = 10
WRONG = "a secret of another cluster"


def secret_of(cluster: Cluster, *flags: str) -> str:
    command = [BIN / "shard-manager", "objects", "secret", "--store", cluster.store, *flags]
    return subprocess.check_output(command, text=True, timeout=PATIENCE).strip()


def test_m4_the_reserved_path_runs_only_what_has_the_proof_of_its_own_body(shared: Cluster) -> None:
    address, key = shared.owner.address, shared.key()
    good = proved(secret_of(shared), key, ["add", 1])
    for request, status in (
        (Request({}, good.body), 403),
        (Request(good.headers | {"Leasehold-Proof": "?"}, good.body), 403),
        (proved(WRONG, key, ["add", 1]), 403),
        (Request(good.headers, good.body.replace(b" 1]", b" 9]")), 403),
        (Request(good.headers, b"\xff"), 400),
        (Request(good.headers, b" " * (4 * MIB + 1)), 413),
    ):
        assert request.post(address).status == status
    assert shared.room(key) is None
    # The second one is a replay.
    wait_for("the owner to read the secret", lambda: good.post(address).status == 200)
    assert (good.post(address).status, shared.room(key).n) == (200, 1)


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_m4_the_first_caller_makes_the_secret_and_nobody_sends_or_logs_it(fresh: Cluster, front: Front) -> None:
    assert fresh.spare.call("a", "add", 1).value == 1
    secret = secret_of(fresh)
    assert fresh.sql("SELECT namespace, secret FROM secrets") == [("leasehold", secret)]
    assert secret != secret_of(fresh, "--namespace", "other")
    assert front.seen and secret not in repr(front.seen)
    assert not any(secret in log.read_text() for log in fresh.folder.glob("*.log"))


@pytest.mark.only("rust", "sqlite")
def test_m4_the_command_takes_the_variables_of_a_unit(shared: Cluster) -> None:
    variables = (f"LEASEHOLD_STORE={shared.store}", "LEASEHOLD_NAME=shop")
    secret = run("env", *variables, BIN / "shard-manager", "objects", "secret").strip()
    assert secret == secret_of(shared, "--namespace", "shop") != secret_of(shared)


@pytest.mark.only("rust")
def test_m4_without_a_name_the_command_makes_no_secret_that_no_service_uses(fresh: Cluster) -> None:
    def refusal(*flags: str) -> str:
        ended = attempt(BIN / "shard-manager", "objects", "secret", "--store", fresh.store, *flags)
        assert (ended.returncode, ended.stdout) == (64, "")
        return ended.stderr

    fresh.kill_with_children(fresh.boot())
    fresh.sql("UPDATE namespaces SET namespace = 'shop'")
    secret = secret_of(fresh)
    assert "give --name or --namespace; the database has shop" in refusal("--replace")

    fresh.sql("INSERT INTO namespaces (namespace, shard_count) VALUES ('blog', 4)")
    assert "the database has blog, shop" in refusal()
    assert fresh.sql("SELECT namespace, secret FROM secrets") == [("shop", secret)]

    fresh.sql("UPDATE namespaces SET namespace = 'leasehold' WHERE namespace = 'blog'")
    assert secret_of(fresh, "--replace") == secret_of(fresh, "--name", "leasehold") != secret


@pytest.mark.only("rust")
def test_m4_the_command_makes_the_default_secret_before_any_service_has_started(fresh: Cluster) -> None:
    secret = secret_of(fresh)
    assert fresh.sql("SELECT namespace, secret FROM secrets") == [("leasehold", secret)]


@pytest.mark.slow
def test_m4_a_worker_with_a_file_needs_the_secret_and_a_replaced_one_stops_working(shared: Cluster) -> None:
    key, file, old = shared.key(), shared.folder / "secret", secret_of(shared)
    file.write_text("the-secret-of-another-cluster\n")
    with shared.worker(secret_file=str(file)) as filed, shared.worker() as stored:
        assert filed.call(key, "add", 100).error == filed.ask(key).error == (500, "BAD_SECRET")
        assert "secret_file" in filed.last_error()
        file.write_text(f"{old}\n")
        assert [app.call(key, "add", 1).value for app in (filed, stored, shared.spare)] == [1, 2, 3]

        new, began = secret_of(shared, "--replace"), time.monotonic()
        wait_for("the old secret to fail", lambda: proved(old, key).post(shared.owner.address).status == 403, 0.1)
        assert time.monotonic() - began < NOTICED_WITHIN
        assert filed.call(key, "add", 100).error == (500, "BAD_SECRET")
        assert [app.call(key, "add", 1).value for app in (stored, shared.spare)] == [4, 5]
        file.write_text(new)
        assert filed.call(key, "add", 1).value == 6


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_m4_a_gateway_refuses_the_reserved_path_also_with_a_proof(fresh: Cluster) -> None:
    fresh.boot()
    gateway, good = fresh.gateway(key="header:Room"), proved(secret_of(fresh), "a", ["add", 1])
    held = Request({"Room": "a", "Content-Type": "application/json"}, b'{"key":"a"}')
    wait_for("the gateway to forward", lambda: held.post(gateway, "/ask").status == 200, 0.1)
    request = Request(good.headers | {"Room": "a"}, good.body)
    for path in (CALL_PATH, f"{CALL_PATH}?a=1", CALL_PATH.replace("-call", "%2Dcall"), CALL_PATH.replace("/l", "%2Fl")):
        assert request.post(gateway, path).status >= 400, path
        assert fresh.room("a") is None, path
    assert (request.post(gateway).status, good.post(fresh.owner.address).status, fresh.room("a").n) == (404, 200, 1)


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_m4_calls_followers_and_messages_reach_an_executor_behind_a_tunnel(fresh: Cluster) -> None:
    fresh.cluster(SHARDS)
    tunnels = f"127.0.0.1:{free_port()}"
    gateway = fresh.gateway(f"tunnels.address={tunnels}", key="header:Room")
    direct, hidden = fresh.app(), fresh.app(via=tunnels)
    wait_for("two executors", lambda: fresh.settled(2), 0.1)
    for app in (direct, hidden):
        app.holds(SHARDS // 2)
    near, far = fresh.key(min(direct.held())), fresh.key(min(hidden.held()))
    follower = direct.follow(far, log="log")
    assert direct.run(far, note("call"), ["say", "far"]) == [1, None]
    hidden.run(near, tell(far, note("message")))
    assert follower.take(2) == [(1, "call"), (2, "message")]
    with fresh.worker(via=tunnels) as worker:
        assert [worker.call(key, "add", 1).value for key in (near, far)] == [1, 1]

    good = proved(secret_of(fresh), far, ["add", 1])
    assert answer(Request(good.headers | {"Room": far}, good.body).send(gateway)).status == 404
    assert (hidden.events("ran"), fresh.room(far).n) == (["far"], 1)
