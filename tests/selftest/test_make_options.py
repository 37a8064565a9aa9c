"""`make demo`, `make trial` and `make bench` find what is named, and its options reach it."""

import pytest

from testbed.commands import attempt, run


@pytest.mark.parametrize(("kind", "listed"), [("demo", "load"), ("trial", "up")])
def test_without_a_name_the_names_are_listed(kind, listed):
    assert f"\n  {listed} " in run("make", kind, "NAME=")


@pytest.mark.parametrize(("kind", "name", "listed"), [("demo", "laod", "load"), ("bench", "load", "release")])
def test_an_unknown_name_fails_and_lists_the_names(kind, name, listed):
    done = attempt("make", kind, f"NAME={name}")
    assert done.returncode != 0
    assert f"\n  {listed} " in done.stderr and name in done.stderr


def test_the_options_of_make_reach_a_trial():
    printed = run("make", "--no-print-directory", "trial", "NAME=model", "CARGO=echo", "ONLY=a scenario")
    assert printed.strip().endswith("-- bound a scenario")


def test_the_programs_of_a_trial_do_not_get_its_name(tmp_path):
    (cargo := tmp_path / "cargo").write_text("#!/bin/sh\nenv\n")
    cargo.chmod(0o755)
    variables = run("make", "trial", "NAME=model", f"CARGO={cargo}")
    assert "PATH=" in variables and "NAME=model" not in variables


@pytest.mark.parametrize("store", ["etcd", "postgres"])
def test_faults_some_looks_for_its_cells_on_the_chosen_store(store):
    # `make check` runs this test where no server is installed.
    without_tools = "source scripts/run/common.sh; source scripts/run/faults.sh; step-tools() { :; }; trial-faults-some"
    done = attempt("env", "BIN=unused", f"STORE={store}", "FAULTS=unknown-cell", "bash", "-c", without_tools)
    assert done.returncode != 0
    assert f"there is no unknown-cell on {store};" in done.stderr
