"""The example `bank` in Python, Node.js and Rust, as one cluster, moves money by calls and messages.

Processes and holders are killed and frozen, shards move, commits are delayed or lose their answers, and PostgreSQL
crashes. Exit code 0: the total of 1,000 accounts is exact, every acknowledged transfer happened once, each message took
effect once and in order, each follower saw every entry once, and no read went back in time.
The logs are kept if something failed. BIN names the folder of the binaries.
"""

import argparse
import contextlib
import json
import random
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from testbed.checks import say
from testbed.clusters.local import LocalCluster, T
from testbed.paths import LANGUAGES, example
from testbed.ports import free_address
from testbed.processes import Child, Process
from testbed.script import exit_on_signals
from testbed.stores.postgres import PostgresServer, postgres_server, postgres_url
from testbed.stores.postgres_relay import PostgresRelay
from testbed.waiting import wait_for
from testbed.workloads.bank_callers import Callers
from testbed.workloads.bank_judge import Notes, Restart

SHARDS = 24
LOOK_PAUSE = 0.2
# Of all statements, only commits have this among their parameters.
COMMIT = '"balance"'
# Longer than the default `store_timeout`, so that commits end as unknown.
LONG_OUTAGE = 12
# Transfers between two faults.
CALM = 50


class Bank:
    """One process in each language. Each reaches PostgreSQL through a relay of its own."""

    def __init__(self, world: LocalCluster, server: PostgresServer, relays: dict[str, PostgresRelay]) -> None:
        self.world, self.server, self.relays = world, server, relays
        world.cluster(SHARDS, lease=T)
        self.gateway = world.gateway(key="path:/accounts/{key}")
        self.addresses = {language: free_address() for language in LANGUAGES}
        self.processes: dict[str, Child] = {}
        self.notes = Notes()
        for language in LANGUAGES:
            self.start(language)
        self.wait_for_shares()
        self.callers = Callers(self.gateway, self.addresses, self.notes)

    def start(self, language: str) -> None:
        store = postgres_url(self.relays[language].port)
        command = [*example(language, "bank"), self.world.manager_grpc, self.addresses[language], store]
        self.processes[language] = Child(self.world, language, command)

    def shards_of(self, language: str) -> set[tuple[int, int]]:
        """With their epochs."""
        rows = json.loads(self.world.admin("shards", "--json"))
        return {(row["shard"], row["epoch"]) for row in rows if row.get("address") == self.addresses[language]}

    def wait_for_shares(self) -> None:
        def has_its_share(language: str) -> bool:
            assert not self.processes[language].has_ended(), f"the {language} process has ended"
            return len(self.shards_of(language)) == SHARDS // len(LANGUAGES)

        wait_for("equal shares", lambda: all(map(has_its_share, LANGUAGES)), LOOK_PAUSE)

    def holder(self, language: str) -> Process:
        return self.world.adopt(*self.processes[language].children())

    @contextlib.contextmanager
    def losing_its_shards(self, language: str) -> Iterator[None]:
        """The block runs during a commit of that process. The commit arrives once the next owners are at work."""
        shards, fault = self.shards_of(language), self.relays[language].plan("delay", COMMIT)
        fault.wait()
        yield
        self.callers.avoided = language
        wait_for("its shards to move", lambda: not shards & self.shards_of(language), LOOK_PAUSE)
        self.callers.make(CALM)
        self.callers.avoided = None
        fault.resume.set()

    @contextlib.contextmanager
    def restarting(self, language: str) -> Iterator[None]:
        """The block ends the process. Only this may end the streams of its followers."""
        began = time.monotonic()
        yield
        self.start(language)
        self.wait_for_shares()
        self.notes.restarts.append(Restart(language, began, time.monotonic()))

    def kill_the_process(self, language: str) -> None:
        with self.restarting(language), self.losing_its_shards(language):
            self.world.adopt_children(self.processes[language])
            self.processes[language].kill()

    def kill_the_holder(self, language: str) -> None:
        with self.losing_its_shards(language):
            self.holder(language).kill()

    def freeze_the_process(self, language: str) -> None:
        with self.losing_its_shards(language):
            self.processes[language].freeze()
        self.processes[language].thaw()

    def freeze_the_holder(self, language: str) -> None:
        holder = self.holder(language)
        with self.losing_its_shards(language):
            holder.freeze()
        with contextlib.suppress(ProcessLookupError):  # The package replaces a holder that stays silent.
            holder.thaw()

    def move_the_shards_by_a_restart(self, language: str) -> None:
        with self.restarting(language):
            self.processes[language].signal(signal.SIGTERM)
            # uvicorn ends by the signal that stopped it.
            assert self.processes[language].exit_code() in (0, -signal.SIGTERM), f"{language} failed to stop"

    def lose_answers_to_commits(self, language: str) -> None:
        for _ in range(3):
            self.relays[language].plan("lose answer", COMMIT).wait()

    def deliver_commits_late(self, language: str) -> None:
        for transfers in (0, 1, CALM):
            fault = self.relays[language].plan("withhold", COMMIT)
            fault.wait()
            self.callers.make(transfers)
            assert self.relays[language].deliver(fault) == []

    def cut_off_the_database_during_a_commit(self, language: str) -> None:
        relay = self.relays[language]
        fault = relay.plan("withhold", COMMIT, outage=True)
        fault.wait()
        time.sleep(LONG_OUTAGE)
        assert relay.deliver(fault) == []
        relay.away = False

    def crash_and_restart(self, _: str) -> None:
        self.server.crash()
        self.server.start()

    def suffer(self, short: bool) -> None:
        """A short run has each fault of a process in one language, and no long outage."""
        faults = [
            (it, LANGUAGES)
            for it in (self.kill_the_process, self.freeze_the_process, self.move_the_shards_by_a_restart)
        ]
        faults += [(it, ("python", "node")) for it in (self.kill_the_holder, self.freeze_the_holder)]
        if short:
            faults = [(fault, [random.choice(languages)]) for fault, languages in faults]
        else:
            faults += [(self.cut_off_the_database_during_a_commit, LANGUAGES)]
        faults += [(self.lose_answers_to_commits, LANGUAGES), (self.deliver_commits_late, LANGUAGES)]
        faults += [(self.crash_and_restart, ["PostgreSQL"] * (1 if short else 3))]
        steps = [(fault, victim) for fault, victims in faults for victim in victims]
        random.shuffle(steps)
        self.callers.make(CALM)
        for fault, victim in steps:
            say(f"{len(self.notes.transfers):6} transfers; {victim}: {fault.__name__.replace('_', ' ')}")
            fault(victim)
            self.wait_for_shares()
            self.callers.make(CALM if short else 4 * CALM)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--short", action="store_true", help="about 40 s")
    short = parser.parse_args().short
    exit_on_signals()
    world = LocalCluster(Path(tempfile.mkdtemp(prefix="leasehold-bank-")))
    say(f"starting PostgreSQL, a manager, a gateway and three banks; logs are in {world.folder}")
    with postgres_server() as server, contextlib.ExitStack() as stack:
        relays = {it: stack.enter_context(contextlib.closing(PostgresRelay(server.port))) for it in LANGUAGES}
        stack.callback(world.end)
        bank = Bank(world, server, relays)
        stack.callback(bank.callers.close)
        bank.suffer(short)
        bank.callers.judge(server.url)
    shutil.rmtree(world.folder)


if __name__ == "__main__":
    main()
