"""What an application does between joining and listening, and the manual's recurring job."""

import re
from itertools import pairwise

import pytest

from system.up.programs import JOB, SOURCE
from testbed.clusters.units import LocalUnits
from testbed.pages import blocks_in
from testbed.paths import ROOT
from testbed.waiting import wait_for

CURE = "listen on PORT before you await a call"
WARNING = f"does not listen yet: {CURE}"
PERIOD_S = 5


@pytest.mark.slow
@pytest.mark.parametrize("language", JOB)
def test_u4_a_call_before_listening_warns_in_a_cold_start_and_its_timeout_names_the_cure(
    units: LocalUnits, language: str
) -> None:
    unit = units.up("a", *JOB[language], APP_AWAITS_CALL_S=5)
    unit.await_output("the application has ended")
    assert WARNING in unit.output() and re.search(f"not served within .*{CURE}", unit.output())


@pytest.mark.slow
@pytest.mark.parametrize("language", JOB)
def test_u4_a_call_before_listening_is_answered_in_a_rollout_and_warns_once(units: LocalUnits, language: str) -> None:
    units.up("old", *JOB[language]).await_ready()
    output = units.up("new", *JOB[language], APP_AWAITS_CALL_S=30).await_ready().output()
    assert output.count(WARNING) == 1 and "the application has ended" not in output


@pytest.mark.slow
@pytest.mark.parametrize("language", JOB)
def test_u12_a_slow_start_before_listening_is_not_killed(units: LocalUnits, language: str) -> None:
    unit = units.up("a", *JOB[language], APP_LOADS_S=35)
    wait_for("readiness or the kill", lambda: unit.is_ready() or "is hung" in unit.output(), 0.5, patience=120)
    assert "is hung" not in unit.output()


@pytest.mark.slow
@pytest.mark.parametrize("language", JOB)
def test_the_manuals_job_gets_no_warning_and_a_restart_neither_doubles_nor_delays_it(
    units: LocalUnits, language: str
) -> None:
    def output() -> str:
        return "".join(unit.output() for unit in units.units.values())

    def due_times() -> list[float]:
        """A turn may run again before it commits, and then prints the same time."""
        return sorted({float(it) for it in re.findall(r"the report for ([\d.]+)", output())})

    units.up("first", *JOB[language]).await_output("the report for")
    units.up("rolled", *JOB[language]).await_ready()
    units.stop("first")
    units.stop("rolled")
    units.up("cold", *JOB[language]).await_ready()
    before = len(due_times())
    wait_for("two more runs", lambda: len(due_times()) >= before + 2)
    assert {round(later - earlier, 2) for earlier, later in pairwise(due_times())} == {PERIOD_S}
    assert CURE not in output()


def test_the_manuals_job_is_the_one_that_these_tests_run() -> None:
    section = (ROOT / "docs/objects/messages.md").read_text().split("\n## A recurring job\n")[1].split("\n## ")[0]
    ((_, sample),) = blocks_in(section)
    program = re.sub(r"\s", "", SOURCE.with_name("job.py").read_text())
    assert [it for it in sample.split("\n\n") if re.sub(r"\s", "", it) not in program] == []
