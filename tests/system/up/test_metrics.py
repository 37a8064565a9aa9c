"""What a scrape of a unit has of its application."""

import json
import re
import signal
import time
from urllib.parse import quote

import pytest

from system.up.programs import CROWD, SOURCE
from testbed.calls import call, passes
from testbed.clusters.units import PARTS, LocalUnits, Unit
from testbed.pages import blocks
from testbed.paths import PYTHON, ROOT
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import wait_for

each_language = pytest.mark.parametrize("language", CROWD)
RUNS, ATTEMPTS = "objects_method_runs_total", "objects_task_runs_total"


class Scrape:
    def __init__(self, unit: Unit, query: str = "?scope=unit", part: str = "gateway_http", **headers: str) -> None:
        status, _, self.text = call(unit.address(part), f"GET /metrics{query}", **headers)
        samples = re.findall(r"^leasehold_(\w+)(.*) (\S+)$", self.text, re.MULTILINE)
        self.series = {(name, labels): float(value) for name, labels, value in samples}
        self.metadata = re.findall(r"^#.*", self.text, re.MULTILINE)
        assert (status, len(self.series), len(set(self.metadata))) == (200, len(samples), len(self.metadata))

    def sum(self, metric: str, **wanted: object) -> float:
        pairs = [f'{label}="{value}"' for label, value in wanted.items()]
        return sum(it for (name, has), it in self.series.items() if name == metric and all(p in has for p in pairs))


def start(units: LocalUnits, language: str, copies: int = 1, **variables: object) -> Unit:
    port = free_port(len(PARTS) + copies - 1)
    unit = units.up("a", "--copies", copies, *CROWD[language], LEASEHOLD_CLUSTER_PORT=port, **variables).await_ready()
    units.await_balance(copies)
    return unit


def make_calls(units: LocalUnits, *steps: tuple[int, str, str, list[object]]) -> dict[str, int]:
    command = (PYTHON, SOURCE.with_name("any_calls.py"), json.dumps(steps))
    worker = units.up(f"worker-{len(units.units)}", "--worker", "--once", "--", *command)
    wait_for("the calls", worker.has_ended, 0.1, 300)
    assert worker.exit_code() == 0, worker.log_tail()
    return json.loads(re.findall("ends: (.*)", worker.output())[0])


def await_sum(unit: Unit, expected: float, metric: str, **labels: object) -> None:
    wait_for(f"{metric} {labels} to be {expected}", lambda: Scrape(unit).sum(metric, **labels) == expected, 0.2)


@pytest.mark.slow
@each_language
def test_v6_a_unit_has_the_outcomes_durations_and_waits_of_each_method_and_task(
    units: LocalUnits, language: str
) -> None:
    unit, ends = start(units, language, copies=2), {"succeeded": 40, "rejected": 3, "failed": 2}
    began = time.monotonic()
    make_calls(
        units,
        *((count, "end", "key-#", [how]) for how, count in ends.items()),
        (1, "send_ends", "ann", ["succeeded", 50]),
        (4, "slow", "bob", [1100]),
        (4, "order", "cy", ["narrow", [["sleep", 1100]]]),
        (1, "order", "dan", ["wide", [["keep unknown-quota", 1]]]),
    )
    await_sum(unit, 4, RUNS, method="done")
    await_sum(unit, 1, ATTEMPTS, kind="job", task="wide", outcome="failed")
    await_sum(unit, 110, "objects_turns_total", kind="job")
    seen, elapsed = Scrape(unit), time.monotonic() - began
    assert {how: seen.sum(RUNS, kind="job", method="end", outcome=how) for how in ends} == ends | {"succeeded": 90}
    assert seen.sum(RUNS) == seen.sum("objects_method_wait_seconds_count") == 110
    assert seen.sum(RUNS, copy=1) and seen.sum(RUNS, copy=2)
    assert seen.sum(ATTEMPTS, task="narrow", outcome="succeeded") == 4
    for sort, name in (("method", "slow"), ("task", "narrow")):
        within = [seen.sum(f"objects_{sort}_run_seconds_bucket", le=it, **{sort: name}) for it in (1, "+Inf")]
        assert within == [0, 4], sort
    # The calls queue for one key, and the fourth task for one of three slots.
    assert 4 < seen.sum("objects_method_run_seconds_sum", method="slow") < elapsed
    assert 4 < seen.sum("objects_task_run_seconds_sum", task="narrow") < 3 * elapsed
    assert 1 < seen.sum("objects_method_wait_seconds_sum", method="slow") < 3 * elapsed
    assert 0 < seen.sum("objects_task_wait_seconds_sum", task="narrow") < 4 * elapsed


@pytest.mark.slow
@each_language
def test_v6_case_107_neither_keys_nor_unknown_methods_add_series(units: LocalUnits, language: str) -> None:
    def series_after(count: int) -> set[tuple[str, str]]:
        ends = make_calls(units, (count, "end", "key-#", ["succeeded"]), (count, "unknown_#", "key-#", []))
        assert ends == {"OK": count, "UNKNOWN_METHOD": count}
        return {it for it in Scrape(unit).series if it[0].startswith("objects_")}

    unit = start(units, language)
    make_calls(units, (1, "end", "ann", ["succeeded"]))
    await_sum(unit, 1, "objects_turns_total")
    assert series_after(1) == series_after(10_000)
    seen = Scrape(unit)
    assert seen.sum(RUNS, kind="", method="", outcome="refused") == 10_001
    assert not re.search(r"key-\d|unknown_\d", seen.text)


@pytest.mark.slow
@each_language
def test_v6_a_scrape_outlasts_a_hung_a_frozen_and_a_killed_application(units: LocalUnits, language: str) -> None:
    unit = start(units, language, LEASEHOLD_HUNG_AFTER="never")
    make_calls(units, (1, "end", "ann", ["succeeded"]))
    await_sum(unit, 1, "objects_turns_total")
    application = unit.application()
    # The Rust program has two threads.
    make_calls(units, (2, "order", "bob", ["long", [["sleep", 2000], ["compute", 600_000]]]))
    unit.await_health("silent")
    hung = Scrape(unit)
    assert hung.sum("application_scraped") == hung.sum(RUNS, method="end") == 1 <= hung.sum("objects_turns_total")

    processes = [application, *units.adopt_children(application)]
    for process in processes:
        process.signal(signal.SIGSTOP)
    await_sum(unit, 0, "application_scraped")
    assert Scrape(unit).sum("is_leader") == 1
    for process in processes:
        process.kill()
    await_sum(unit, 1, "application_scraped")


@pytest.mark.parametrize("accept", ["text/plain", "application/openmetrics-text"])
def test_v6_the_scope_chooses_the_parts_of_a_scrape(pair: LocalUnits, accept: str) -> None:
    unit = pair.units["a"]
    manager = Scrape(unit, "", "manager_http", Accept=accept)
    gateway, whole = (Scrape(unit, it, Accept=accept) for it in ("", "?scope=unit"))
    parts = [("is_leader", ""), ("router_table_revision", ""), ("executor_lease_lapses_total", '{copy="1"}')]
    has = [[part in it.series for part in parts] for it in (manager, gateway, whole)]
    assert has == [[True, False, False], [False, True, False], [True, True, True]]
    assert {*manager.series, *manager.metadata, *gateway.series, *gateway.metadata} < {*whole.series, *whole.metadata}
    status, _, text = call(unit.address("gateway_http"), "GET /metrics?scope=all")
    assert (status, text) == (400, "scope: expected unit\n")


@pytest.mark.slow
@pytest.mark.parametrize("variables", [{}, {"LEASEHOLD_HIDE_METRIC_KEYS": "true"}], ids=["default", "earlier variable"])
def test_a11_metrics_have_no_keys_in_their_labels(units: LocalUnits, variables: dict[str, str]) -> None:
    unit = start(units, "python", **variables)
    make_calls(units, (2, "send_ends", "secretRoomKey-#", ["failed", 1]))
    await_sum(unit, 2, "problems", sort="message failing", kind="job")
    assert "secretRoomKey" not in Scrape(unit).text + Scrape(unit, "", "manager_http").text
    assert "LEASEHOLD_HIDE_METRIC_KEYS" not in unit.output()


@pytest.mark.slow
def test_v6_the_manuals_scrape_job_feeds_the_dashboard(units: LocalUnits) -> None:
    unit, address = start(units, "node", copies=2), f"127.0.0.1:{free_port()}"
    job = dict(blocks("docs/operate/operations.md"))["yaml"].replace("15s", "2s").replace("alerts.yaml", "")
    (config := units.folder / "job.yaml").write_text(
        re.sub(r"(?<=targets: ).*", f"['{unit.address('gateway_http')}']", job)
    )
    flags = [f"--config.file={config}", f"--web.listen-address={address}", f"--storage.tsdb.path={units.folder}/data"]
    prometheus = Child(units, "prometheus", ["prometheus", *flags])
    make_calls(units, (1, "send_ends", "ann", ["failed", 1]))
    assert call(unit.public, "POST /order", ["bob", "wide", []]).status == 200
    wait_for("Prometheus", lambda: prometheus.must_run() or passes(address, "/-/ready"))

    panels = json.loads((ROOT / "deploy/monitoring/dashboard.json").read_text())["panels"]
    titles = [it["title"] for it in panels]
    # No request was retried, and agents have executors of their own.
    for panel in (it for it in panels[: titles.index("Agents")] if it["title"] != "Retries by reason"):
        for target in panel.get("targets", ()):
            query = quote(target["expr"].replace("$job", "leasehold").replace("$__rate_interval", "1m"))
            request = f"GET /api/v1/query?query={query}"
            wait_for(panel["title"], lambda request=request: call(address, request).value["data"]["result"], 0.5)
