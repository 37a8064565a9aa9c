"""The gate runs a test of every rule and a share of the slow tests, and `make test-all` runs all the rest."""

import functools
import re
import subprocess

import pytest

from testbed.commands import attempt, run
from testbed.paths import PYTHON, ROOT

MAKEFILE = (ROOT / "Makefile").read_text()
TARGETS = re.findall(r"(?m)^([^\s#.=][^\s=]*):", MAKEFILE)
# The trials that `make test-all` does not name, and why.
NOT_NAMED = {
    "need Citus or Kubernetes": {"citus", "kubernetes"},
    "are parts of `make test`": {"services", "python", "node", "drift", "rustdoc", "mistakes"},
    "choose among the tests of others": {
        *("share", "compat", "read-order", "task-crowds"),
        *("faults-some", "sim", "sim-witnesses"),
    },
    "have no natural end": {"fuzz", "mutants", "model-deep"},
}


def names(kind):
    return {line.split()[0] for line in run("scripts/run.sh", kind, "list").splitlines()}


@functools.cache
def collected(*options):
    lines = run(PYTHON, "-m", "pytest", "-q", "--collect-only", *options).splitlines()
    return [it for it in lines if "::" in it]


def functions(keyword, paths):
    return set(run("git", "grep", "-hoE", f"{keyword} [a-z0-9_]+", "--", paths).split())


def test_the_gate_runs_a_test_of_every_rule():
    markers = re.search(r'QUICK="(.*)"', (ROOT / "scripts/run/system.sh").read_text())[1]
    quick = collected("tests/system", "tests/selftest", "-m", markers)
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


def test_make_test_all_names_every_test_demo_and_trial_and_nothing_that_is_gone():
    listed = {it for it in (ROOT / "scripts/run/all-tests.txt").read_text().splitlines() if not it.startswith("#")}
    named = {f"{kind} NAME={name}" for kind in ("demo", "trial") for name in names(kind)}
    tests = {it for it in TARGETS if it.startswith("test") and it != "test-all"}

    assert (named | tests) - listed == {f"trial NAME={it}" for it in set().union(*NOT_NAMED.values())}
    assert listed - named - set(TARGETS) == set()


def test_make_help_lists_every_target_and_there_are_at_most_30():
    listed = re.findall(r"(?m)^  (\S+)", run("make", "--no-print-directory", "help"))
    assert listed == TARGETS and len(TARGETS) <= 30
    assert not re.search(r"(?m)^-?include ", MAKEFILE)


@pytest.fixture
def project(tmp_path):
    """A repository whose targets note that they ran. `flaky` fails until the file `mended` is there."""
    targets = "first last: ; @echo $@$(NAME) >> target/ran\nflaky: ; @echo $@ >> target/ran; test -e target/mended\n"
    (tmp_path / "Makefile").write_text(targets)
    (tmp_path / "checks").write_text("# a comment\nfirst\nflaky\nlast NAME=-a\nlast NAME=-b\n")
    (tmp_path / ".gitignore").write_text("target\n")
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a"
    subprocess.run(commit, shell=True, cwd=tmp_path, check=True)
    return tmp_path


def run_all(project, name=""):
    """The exit code, and the targets that ran."""
    (ran := project / "target/ran").parent.mkdir(exist_ok=True)
    ran.write_text("")
    done = attempt("env", "-C", project, f"RUN={name}", ROOT / "scripts/test-all.sh", "checks")
    return done.returncode, ran.read_text().split()


def test_make_test_all_goes_on_after_a_failure_and_repeats_only_what_has_not_passed(project):
    assert run_all(project) == (1, ["first", "flaky", "last-a", "last-b"])
    (project / "target/mended").touch()
    assert run_all(project) == (0, ["flaky"])
    assert run_all(project) == (0, [])


@pytest.mark.parametrize("changed", ["Makefile", "new-file"])
def test_make_test_all_begins_again_after_a_change_unless_the_run_is_named(project, changed):
    for name in ("", "mine"):
        run_all(project, name)
    with (project / changed).open("a") as file:
        file.write("# a change\n")
    assert run_all(project) == (1, ["first", "flaky", "last-a", "last-b"])
    assert run_all(project, "mine") == (1, ["flaky"])
