"""The gate runs a test of every rule and a share of the slow tests, and `make test-all` runs all the rest."""

import functools
import re
import subprocess

import pytest

from testbed.commands import attempt, run
from testbed.paths import PYTHON, ROOT

MAKEFILES = "".join(it.read_text() for it in [ROOT / "Makefile", *sorted(ROOT.glob("scripts/make/*.mk"))])
# The tests and demos that `make test-all` does not name, and why.
NOT_NAMED = {
    "itself": {"test-all"},
    "need Citus or Kubernetes": {"test-citus", "test-kubernetes"},
    "are parts of `make test`": {
        *("test-services", "test-packages", "test-python", "test-node"),
        *("test-rustdoc", "test-mistakes"),
    },
    "choose among the tests of other targets": {
        *("test-share", "test-compat", "test-retries", "test-quota-examples"),
        *("test-pacing", "test-read-order", "test-task-crowds", "test-sessions"),
    },
}


def make_variable(name):
    return run("make", "--no-print-directory", f"--eval=show: ; @echo '$({name})'", "show").strip()


@functools.cache
def collected(*options):
    lines = run(PYTHON, "-m", "pytest", "-q", "--collect-only", *options).splitlines()
    return [it for it in lines if "::" in it]


def functions(keyword, paths):
    return set(run("git", "grep", "-hoE", f"{keyword} [a-z0-9_]+", "--", paths).split())


def test_the_gate_runs_a_test_of_every_rule():
    quick = collected("tests/system", "tests/selftest", "-m", make_variable("QUICK").split('"')[1])
    in_gate = {re.search(r"::(\w+)", it)[1] for it in quick}
    # The gate runs all tests of Rust and of the Python package. tests/docs checks that each listed name exists.
    in_gate |= functions("fn", "*.rs") | functions("def", "clients/python/tests")
    rows = [it.strip("| ").split(" | ") for it in (ROOT / "tests/invariants.md").read_text().splitlines()]
    rules = {it[0]: re.findall(r"`(\w+)`", it[-1]) for it in rows if len(it) == 4 and it[2].startswith("`")}
    assert len(rules) > 200
    assert [rule for rule, tests in rules.items() if in_gate.isdisjoint(tests)] == []


def test_a_share_depends_on_its_seed_and_on_nothing_else():
    def share(seed, *more):
        return collected("tests/system/clients", "-m", "slow", "--share=5", f"--share-seed={seed}", *more)

    assert len(share("a")) == 5 and set(share("a")) < set(collected("tests/system/clients", "-m", "slow"))
    assert share("a") == share("a", "--tb=no") != share("b")


def test_make_test_all_names_every_test_and_demo():
    targets = set(re.findall(r"(?m)^((?:test|demo)[a-z-]*):", MAKEFILES))
    assert targets - set(make_variable("ALL_TESTS").split()) == set().union(*NOT_NAMED.values())


@pytest.fixture
def project(tmp_path):
    """A repository whose targets note that they ran. `flaky` fails until the file `mended` is there."""
    targets = "first last: ; @echo $@ >> target/ran\nflaky: ; @echo $@ >> target/ran; test -e target/mended\n"
    (tmp_path / "Makefile").write_text(targets)
    (tmp_path / ".gitignore").write_text("target\n")
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a"
    subprocess.run(commit, shell=True, cwd=tmp_path, check=True)
    return tmp_path


def run_all(project, name=""):
    """The exit code, and the targets that ran."""
    (ran := project / "target/ran").parent.mkdir(exist_ok=True)
    ran.write_text("")
    done = attempt("env", "-C", project, f"RUN={name}", ROOT / "scripts/test-all.sh", "first", "flaky", "last")
    return done.returncode, ran.read_text().split()


def test_make_test_all_goes_on_after_a_failure_and_repeats_only_what_has_not_passed(project):
    assert run_all(project) == (1, ["first", "flaky", "last"])
    (project / "target/mended").touch()
    assert run_all(project) == (0, ["flaky"])
    assert run_all(project) == (0, [])


@pytest.mark.parametrize("changed", ["Makefile", "new-file"])
def test_make_test_all_begins_again_after_a_change_unless_the_run_is_named(project, changed):
    for name in ("", "mine"):
        run_all(project, name)
    with (project / changed).open("a") as file:
        file.write("# a change\n")
    assert run_all(project) == (1, ["first", "flaky", "last"])
    assert run_all(project, "mine") == (1, ["flaky"])
