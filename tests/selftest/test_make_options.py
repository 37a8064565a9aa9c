"""The options of a make target reach the script that it runs."""

import pytest

from testbed.commands import attempt


@pytest.mark.parametrize("store", ["etcd", "postgres"])
def test_faults_some_looks_for_its_cells_on_the_chosen_store(store):
    build_nothing = ("--assume-old=tools", "--assume-old=python-env", "BIN=unused")
    done = attempt("make", "faults-some", *build_nothing, f"STORE={store}", "FAULTS=unknown-cell")
    assert done.returncode != 0
    assert f"there is no unknown-cell on {store};" in done.stderr
