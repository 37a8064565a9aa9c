"""The Rust bank serves in one cluster with the three banks of 0.1.5. `make test-upgrade-objects` runs this file.

BEFORE_DEFINITIONS_BIN is the folder of that release's binaries, with its Rust bank in `examples`.
"""

import itertools
import json
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from testbed.calls import Answer, call, passes
from testbed.clusters.local import LocalCluster
from testbed.paths import LANGUAGES, NODE, PYTHON, example
from testbed.ports import free_address
from testbed.processes import Child
from testbed.releases import compile_typescript, released_packages
from testbed.stores.postgres import postgres_server, postgres_url
from testbed.waiting import wait_for
from testbed.workloads.bank_judge import OPENING_BALANCE

pytestmark = pytest.mark.old_release

RELEASE = "65584b7"
NEW = "new-rust"
OLD = tuple(f"old-{language}" for language in LANGUAGES)
BANKS = (NEW, *OLD)
SHARDS = 2 * len(BANKS)
LOOK_PAUSE = 0.1
LOG_TAIL = 15


class Banks:
    """One process of each bank, and an account that it owns."""

    def __init__(self, cluster: LocalCluster, store: str, packages: Path) -> None:
        self.cluster = cluster
        self.addresses = {bank: free_address() for bank in BANKS}

        binaries = Path(os.environ["BEFORE_DEFINITIONS_BIN"]).resolve()
        commands = {
            NEW: example("rust", "bank"),
            "old-rust": example("rust", "bank", binaries),
            "old-python": [PYTHON, "-B", packages / "python/src/bank.py"],
            "old-node": [NODE, packages / "typescript/build/examples/bank.js"],
        }
        variables = {"LEASEHOLD_EXECUTOR": str(binaries / "shard-executor")}
        cluster.cluster(SHARDS)
        for bank, command in commands.items():
            Child(cluster, bank, [*command, cluster.manager_grpc, self.addresses[bank], store], variables)
        wait_for("each bank to serve its share", self.are_serving, LOOK_PAUSE)

        shard_at = {row["address"]: row["shard"] for row in cluster.report("shards")}
        self.accounts = {bank: cluster.key_of(shard_at[address]) for bank, address in self.addresses.items()}

    def are_serving(self) -> bool:
        for bank in BANKS:
            self.cluster.processes[bank].must_run()
        return self.cluster.settled(len(BANKS)) and all(passes(it, "/accounts/any") for it in self.addresses.values())

    def transfer(self, caller: str, sender: str, receiver: str, amount: int, **headers: str) -> Answer:
        """Asks the bank `caller` to move money between the accounts of two banks."""
        order = {"to": self.accounts[receiver], "amount": amount}
        return call(self.addresses[caller], f"POST /accounts/{self.accounts[sender]}/transfers", order, **headers)

    def states(self, caller: str) -> dict[str, dict[str, int]]:
        """Each bank's account, as the bank `caller` reads it."""
        return {bank: call(self.addresses[caller], f"GET /accounts/{key}").value for bank, key in self.accounts.items()}

    def stop(self, bank: str) -> None:
        process = self.cluster.processes[bank]
        process.signal(signal.SIGTERM)
        # uvicorn ends by the signal that stopped it.
        assert process.exit_code() in (0, -signal.SIGTERM)


@pytest.fixture(scope="module")
def packages() -> Path:
    folder = released_packages(RELEASE)
    compile_typescript(folder / "typescript/tsconfig.dev.json")
    # A Python program imports the package that is beside it.
    shutil.copy(folder / "python/examples/bank.py", folder / "python/src")
    return folder


@pytest.fixture
def banks(tmp_path_factory: pytest.TempPathFactory, packages: Path) -> Iterator[Banks]:
    with postgres_server("fsync=off") as server, LocalCluster(tmp_path_factory.mktemp("w")) as cluster:
        try:
            yield Banks(cluster, postgres_url(server.port, server.create_database()), packages)
        finally:
            cluster.print_logs(LOG_TAIL)


@pytest.mark.parametrize("leaving", [OLD, (NEW,)], ids=["rollout", "rollback"])
def test_transfers_between_old_and_new_banks_take_effect_once_and_outlast_a_release(
    banks: Banks, leaving: tuple[str, ...]
) -> None:
    expected = {bank: {"balance": OPENING_BALANCE, "last": 0} for bank in BANKS}
    numbers = {}
    for amount, (caller, sender, receiver) in enumerate(itertools.product(BANKS, repeat=3), start=1):
        answer = banks.transfer(caller, sender, receiver, amount, Idempotency_Key=f"order-{amount}")
        numbers[sender, receiver, amount] = answer.value
        for bank, change in ((sender, -amount), (receiver, amount)):
            expected[bank]["balance"] += change
            expected[bank]["last"] += 1

    wait_for("the deposits", lambda: banks.states(NEW) == expected, LOOK_PAUSE)
    for caller in OLD:
        assert banks.states(caller) == expected

    # The remaining banks take over the rows and the stored outcomes of the others.
    for bank in leaving:
        banks.stop(bank)
    for caller in (bank for bank in BANKS if bank not in leaving):
        for (sender, receiver, amount), number in numbers.items():
            assert banks.transfer(caller, sender, receiver, amount, Idempotency_Key=f"order-{amount}").value == number

        states = banks.states(caller)
        assert states == expected
        assert sum(state["balance"] for state in states.values()) == len(BANKS) * OPENING_BALANCE


def test_m16_a_refusal_crosses_between_old_and_new_banks_and_has_its_value_among_new_ones(banks: Banks) -> None:
    # All callers use one idempotency key. So the first gets the method's answer, and the others a stored outcome.
    for first, owner in itertools.product(BANKS, repeat=2):
        for caller in (first, *BANKS):
            answer = banks.transfer(caller, owner, NEW, OPENING_BALANCE + 1, Idempotency_Key=first)
            assert answer.error == (422, "REJECTED"), (caller, owner)

            problem = json.loads(answer.text)
            assert problem["code"] == "INSUFFICIENT_FUNDS", (caller, owner)
            assert "the balance is too low" in problem["detail"], (caller, owner)
            data = {"InsufficientFunds": {"balance": OPENING_BALANCE}} if caller == owner == NEW else None
            assert problem.get("data") == data, (caller, owner)

    assert banks.states(NEW) == {bank: {"balance": OPENING_BALANCE, "last": 0} for bank in BANKS}
