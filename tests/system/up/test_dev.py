"""`dev` with an application."""

import json
import re
import select
import shlex
import signal
import time

import pytest

from system.up.programs import APP, KEY, VISITS, key_in, visit
from testbed import commands
from testbed.calls import answer, call, send
from testbed.clusters.base import Cluster
from testbed.marks import slow
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import poll, wait_for

# Longer than the packages wait for a stalled event loop (`stall_timeout`).
BREAKPOINT_S = 12


class Dev(Cluster):
    def environment(self):
        # In another XDG_RUNTIME_DIR, `dev kill` would also find the `dev` of somebody else.
        return {"XDG_RUNTIME_DIR": str(self.folder), "TMPDIR": str(self.folder)}

    def launch(self, *words, **variables):
        self.address = f"127.0.0.1:{(port := free_port())}"
        self.process = Child(self, "dev", [self.bin / "shard-manager", "dev", *words], {"PORT": str(port)} | variables)
        return self.process

    def start(self, *words, **variables):
        log = self.launch(*words, **variables).log
        wait_for("the banner", lambda: self.process.must_run() or "Ctrl-C" in log.read_text())
        assert f"HTTP http://{self.address}" in log.read_text()
        self.manager_grpc = re.search(r"manager +gRPC ([\d.:]+)", log.read_text())[1]

    def control(self, *words):
        variables = (f"{name}={it}" for name, it in self.environment().items())
        return commands.attempt("env", *variables, self.bin / "shard-manager", "dev", *words)

    def executors(self):
        return {it["name"]: it["owned"] for it in self.report("status")["executors"]}

    def key_of(self, executor):
        shards = self.report("shards")
        return key_in({it["shard"] for it in shards if it["owner"].startswith(executor)}, len(shards))

    def pid_of(self, key):
        return call(self.address, f"GET /visits/{key}").value["pid"]


@pytest.fixture
def dev(folder):
    with Dev(folder) as dev:
        yield dev
        print(dev.process.log_tail())


def test_u8_dev_runs_the_application_twice_and_kills_and_starts_it(dev):
    dev.start(*KEY, "--set", "route.access_log=true", *APP, DATABASE_URL="postgres://127.0.0.1:1/unused")
    assert dev.executors() == {"executor-1": 32, "executor-2": 32}
    variables = call(dev.address, "GET /metrics").value["variables"]
    assert variables["HOST"] == "127.0.0.1" and json.loads(variables["LEASEHOLD_JOIN"])["store"].startswith("sqlite:")
    wait_for("the access log", lambda: "status=200" in dev.process.log.read_text())
    metrics = call(re.search(r"own routes http://(\S+)", dev.process.log.read_text())[1], "GET /metrics?scope=unit").text
    assert all(it in metrics for it in ("is_leader 1", 'loads_total{copy="1"}', 'loads_total{copy="2"}'))

    killed = dev.adopt(dev.pid_of(key := dev.key_of("executor-2")))
    commands.output(dev.control("kill", "executor-2"))
    assert killed.has_ended() and visit(dev.address, key) == 2
    assert "the worker has counted 1" in commands.output(dev.control("run", *APP, "worker"))
    assert dev.executors() == {"executor-1": 64}
    commands.output(dev.control("start", "executor-2"))
    wait_for("its share", lambda: dev.executors() == {"executor-1": 32, "executor-2": 32}, 0.2)

    left = dev.adopt_children(dev.process)
    dev.stop("dev")
    assert len(left) >= 2 and all(it.has_ended() for it in left)


def test_u8_requests_without_a_key_stay_with_one_copy_while_it_is_ready(dev):
    def copies_that_answer():
        return {call(dev.address, "GET /page").value["pid"] for _ in range(20)}

    dev.start(*KEY, *APP)
    assert copies_that_answer() == {dev.pid_of(dev.key_of("executor-1"))}
    commands.output(dev.control("kill", "executor-1"))
    second = copies_that_answer()
    commands.output(dev.control("start", "executor-1"))
    wait_for("its share", lambda: dev.executors() == {"executor-1": 32, "executor-2": 32}, 0.2)
    assert copies_that_answer() == second == {dev.pid_of(dev.key_of("executor-2"))}


@pytest.mark.parametrize(
    "source", ["path:/api/*/streams/{*key}", *map(slow, ("path:/rooms/{key}", "query:room", "cookie:sid", "header:X-Room"))]
)
def test_u8_the_request_that_dev_suggests_has_a_key(dev, source):
    dev.start("--copies", 1, "--key", source, *APP)
    suggestion = re.search(r"curl .*", dev.process.log.read_text())[0]
    assert json.loads(commands.run(*shlex.split(suggestion), "--silent", "--noproxy", "*"))["key"] == "alice"


@pytest.mark.slow
def test_u8_an_executor_that_ends_by_itself_is_restarted_and_one_that_dev_killed_is_not(dev):
    dev.start("--copies", 3, "--shards", 6, *KEY, *APP)
    commands.output(dev.control("kill", "executor-3"))
    wait_for("the others", lambda: dev.executors() == {"executor-1": 3, "executor-2": 3}, 0.2)
    earlier = {it["id"] for it in dev.report("executors")}
    dev.adopt(pid := dev.pid_of(dev.key_of("executor-1"))).kill()
    wait_for("the restart", lambda: any(it["id"] not in earlier and it["owned"] == 3 for it in dev.report("executors")))
    assert dev.pid_of(dev.key_of("executor-1")) != pid
    assert not poll(lambda: "executor-3" in dev.executors(), 0.5, patience=2)


@pytest.mark.slow
def test_u8_keep_keeps_the_objects_and_run_passes_the_exit_code_on(dev):
    for count in (1, 2):
        dev.start("--copies", 1, "--keep", "data", *KEY, *APP)
        assert visit(dev.address, "ann") == count
        assert dev.control("run", "--", "sh", "-c", "exit 7").returncode == 7
        dev.stop("dev")


def test_u8_an_application_that_ends_before_the_banner_ends_dev(dev):
    process = dev.launch("--", "sh", "-c", "echo a syntax error >&2; exit 3")
    assert process.exit_code() == 1 and "a syntax error" in process.log.read_text()


@pytest.mark.slow
@pytest.mark.parametrize(("language", "how"), [("python", "blocks"), *((it, "is stopped") for it in VISITS)])
def test_u8_a_breakpoint_costs_neither_the_turn_nor_the_shards(dev, language, how):
    command, prefix = VISITS[language]
    dev.start("--key", f"path:{prefix}/{{key}}", *command)
    before, request = dev.report("shards"), f"GET {prefix}/ann"
    assert call(dev.address, request).value["visits"] == 1
    under_way = send(dev.address, f"{request}?sleep_ms={1000 * (BREAKPOINT_S if how == 'blocks' else 2)}")
    assert select.select([under_way.sock], [], [], 1)[0] == []
    if how == "is stopped":
        executors = dev.adopt_children(dev.process)
        assert len(executors) == 2
        for executor in executors:
            executor.freeze()
        time.sleep(BREAKPOINT_S)
        for executor in executors:
            executor.thaw()
    assert answer(under_way).value["visits"] == 2
    assert call(dev.address, request).value["visits"] == 3
    assert not poll(lambda: dev.report("shards") != before, 0.5, patience=2)


@pytest.mark.slow
@pytest.mark.parametrize("is_forced", [False, True])
def test_u8_ctrl_c_ends_an_application_that_stands_at_a_breakpoint(dev, is_forced):
    dev.start("--copies", "1", *KEY, *APP)
    [application] = dev.adopt_children(dev.process)
    application.freeze()
    dev.process.signal(signal.SIGINT)
    if is_forced:
        # A Ctrl-C within a second of the first counts as the same.
        time.sleep(1.5)
        dev.process.signal(signal.SIGINT)
    assert dev.process.exit_code() == int(is_forced)
    assert application.has_ended(within=30)
    assert "--stop-within" not in dev.process.log.read_text()


@pytest.mark.slow
def test_u2_a_command_for_a_named_cluster_changes_no_other(dev):
    dev.start(*KEY, *APP)
    for words in (["status"], ["drain", "executor-1"]):
        refused = dev.run(*words, "--name", "shop")
        assert refused.returncode == 78 and "belongs to the cluster leasehold" in refused.stderr, refused.stderr
    assert not any(it["draining"] for it in dev.report("status")["executors"])
