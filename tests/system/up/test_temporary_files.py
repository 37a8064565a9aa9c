"""A cleaner of TMPDIR removes a unit's files."""

import shutil
import stat
from pathlib import Path

import pytest

from system.up.programs import APP, KEY, about, visit
from testbed.calls import call
from testbed.clusters.units import LocalUnits, Unit
from testbed.waiting import wait_for


def start(units: LocalUnits) -> tuple[Unit, Path]:
    """A ready unit, and its TMPDIR."""
    (temporary := units.folder / "tmp").mkdir()
    return units.up("a", *KEY, *APP, TMPDIR=temporary).await_ready(), temporary


def remove_files(temporary: Path) -> None:
    for file in [it for it in temporary.rglob("*") if it.is_file()]:
        file.unlink()


def remove_folder(temporary: Path) -> None:
    """In one step, so that the unit cannot restore a part of it meanwhile."""
    shutil.rmtree(temporary.rename(temporary.with_name("removed")))


@pytest.mark.parametrize("what", ["files", "folder"])
def test_u4_the_application_starts_again_after_its_temporary_files_were_removed(units: LocalUnits, what: str) -> None:
    unit, temporary = start(units)
    assert visit(unit.public, "ann") == 1
    application = units.adopt(about(unit)["pid"])

    unit.freeze()
    (remove_files if what == "files" else remove_folder)(temporary)
    application.kill()
    unit.thaw()

    wait_for("the second start", lambda: unit.output().count("the application is ready") == 2)
    assert visit(unit.await_ready().public, "ann") == 2
    assert unit.output().count("the application is started pid=") == 2


@pytest.mark.slow
def test_u4_a_running_application_gets_its_files_and_its_metrics_back(units: LocalUnits) -> None:
    def has_metrics() -> bool:
        return "leasehold_executor_" in call(unit.address("gateway_http"), "GET /metrics?scope=unit")[2]

    def tokens() -> dict[Path, str]:
        return {it: it.read_text() for it in temporary.rglob("*.token")}

    unit, temporary = start(units)
    wait_for("the metrics", has_metrics, 0.5)
    before = tokens()
    assert len(before) == 3

    remove_folder(temporary)
    wait_for("the same tokens", lambda: tokens() == before)
    wait_for("the metrics again", has_metrics, 0.5)
    assert {stat.S_IMODE(it.stat().st_mode) for it in temporary.iterdir() if it.is_dir()} == {0o700}
    assert "the application has ended" not in unit.output()

    units.stop("a")
    assert not [it for it in temporary.iterdir() if it.is_dir()]


def test_u4_a_unit_exits_if_something_else_has_the_name_of_its_folder(units: LocalUnits) -> None:
    unit, temporary = start(units)
    application = units.adopt(about(unit)["pid"])
    (token_folder,) = temporary.glob("leasehold-up-*")
    (elsewhere := units.folder / "elsewhere").mkdir()

    unit.freeze()
    shutil.rmtree(token_folder)
    token_folder.symlink_to(elsewhere)
    application.kill()
    unit.thaw()

    assert "cannot restore the temporary folder" in unit.refusal(1)
    assert not list(elsewhere.iterdir())
