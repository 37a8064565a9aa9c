"""Each Rust example of objects runs under `dev` and `up` without arguments. Other tests run `visits-up`."""

import pytest

from system.up.test_dev import Dev
from system.up.test_python_examples import use_bank
from testbed.calls import call
from testbed.paths import BIN


def use_counter(address):
    assert [call(address, "GET /ann").text for _ in range(2)] == ["visit 1 of ann\n", "visit 2 of ann\n"]


def use_first_service(address):
    assert [call(address, "GET /ann").text for _ in range(2)] == ["1", "2"]


EXAMPLES = pytest.mark.parametrize(
    ("command", "use"),
    [
        pytest.param(("--", BIN / "examples/bank"), use_bank, id="bank"),
        pytest.param(("--", BIN / "examples/first-service"), use_first_service, id="first-service"),
        pytest.param(("--key", "path:/{key}", "--", BIN / "examples/counter"), use_counter, id="counter"),
    ],
)


@pytest.mark.slow
@EXAMPLES
def test_an_example_runs_under_dev_without_arguments(folder, command, use):
    with Dev(folder) as dev:
        dev.start(*command)
        use(dev.address)


@pytest.mark.slow
@EXAMPLES
def test_an_example_runs_under_up_without_arguments(units, command, use):
    use(units.up("a", *command).await_ready().public)
