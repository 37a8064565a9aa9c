"""The Python tests have one harness, and no suite depends on another."""

import ast
import re
import sys
from pathlib import Path

from testbed.paths import ROOT

TESTS = ROOT / "tests"
HARNESS = TESTS / "testbed"


def files(pattern):
    """The files of releases are frozen, and follow no rule."""
    found = (it for it in TESTS.rglob(pattern) if it != Path(__file__))
    return [it for it in found if it.parent == TESTS / "compat" or TESTS / "compat" not in it.parents]


SOURCES = {it: ast.parse(it.read_text()) for it in files("*.py")}


def imports(file):
    """The name of each module that it imports. A relative import gives a dot."""
    for node in ast.walk(SOURCES[file]):
        if isinstance(node, ast.Import):
            yield from (it.name for it in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from ("." if node.level else f"{node.module}.{it.name}" for it in node.names)


def suite(module):
    """Each folder of `system` is a suite. The scripts of `chaos` share their parts, and so do those of `release`."""
    parts = module.split(".")
    return parts[:2] if parts[0] == "system" else parts[:1]


def having(pattern, among=SOURCES):
    """The files with a line of code that matches."""
    return {str(it.relative_to(TESTS)) for it in among if re.search(f"(?m)^[^#\n]*({pattern})", it.read_text())}


def test_a_suite_imports_only_itself_and_the_harness():
    groups = {it.parent.name for it in TESTS.glob("*/__init__.py")} - {"testbed"}
    foreign = [
        f"{file.relative_to(TESTS)} imports {name}"
        for file in SOURCES
        for name in imports(file)
        if suite(name)[0] in groups and suite(name) != suite(".".join(file.relative_to(TESTS).parts))
    ]
    assert foreign == []


def test_the_harness_needs_only_the_standard_library():
    needed = {(file.name, suite(name)[0]) for file in SOURCES if HARNESS in file.parents for name in imports(file)}
    others = {it for it in needed if it[1] not in {"testbed", *sys.stdlib_module_names}}
    assert others == {("sql.py", "asyncpg"), ("marks.py", "pytest"), ("capture.py", "hpack")}


def test_the_python_tests_are_one_project_without_links():
    assert [*files("pytest.ini"), *files("pyproject.toml")] == [TESTS / "pyproject.toml"]
    assert [it for it in files("*") if it.is_symlink()] == []


def test_nothing_changes_the_path_of_imports():
    among = [*SOURCES, *files("pyproject.toml"), *files("*.sh")]
    assert having(r"sys\.path\b|from sys import|PYTHONPATH|^pythonpath|addsitedir|syspath_prepend", among) == set()


def test_one_file_runs_initdb():
    # Patroni makes its own data folder. Its configuration has a key of that name.
    assert having(r"\binitdb\b(?!\": )") == {"testbed/stores/postgres.py"}


def test_one_file_starts_processes_that_go_on():
    assert having(r"\bPopen\b") == {"testbed/processes.py"}
