"""The parts of the package import each other only as imports.toml allows."""

import pickle
import shutil
import subprocess
import sys
from pathlib import Path

import leasehold

PACKAGE = Path(__file__).parent.parent


def lint_imports(sources):
    linter = Path(sys.executable).with_name("lint-imports")
    command = [linter, "--config", PACKAGE / "imports.toml", "--no-cache"]
    return subprocess.run(command, cwd=sources, capture_output=True, text=True, timeout=120, check=False)


def the_core_is_free_of_objects_and_http():
    linted = lint_imports(PACKAGE / "src")
    assert linted.returncode == 0, linted.stdout + linted.stderr


def the_import_check_names_each_planted_import(tmp_path):
    planted = {
        "_core.member": "leasehold._objects.owner.store",
        "_core.link": "leasehold._http.reply",
        "_core.stall": "leasehold._shards",
        "_core.quotas": "starlette",
        "_core.clock": "leasehold._core.member",
        "_objects.owner.turn": "leasehold._core.assignment",
        "_http.reply": "leasehold._objects.errors",
    }
    shutil.copytree(PACKAGE / "src/leasehold", tmp_path / "leasehold")
    for module, imported in planted.items():
        with (tmp_path / "leasehold" / f"{module.replace('.', '/')}.py").open("a") as file:
            file.write(f"if TYPE_CHECKING:\n    import {imported}\n")
    linted = lint_imports(tmp_path)
    said = " ".join(linted.stdout.split())
    assert linted.returncode == 1
    assert [module for module, imported in planted.items() if f"leasehold.{module} -> {imported} " not in said] == []


def a_pickled_class_has_the_path_that_an_older_release_knows():
    released = b"cleasehold._objects.feeds\nCursor\np0\n."
    assert (pickle.loads(released), pickle.dumps(leasehold.Cursor, 0)) == (leasehold.Cursor, released)
