"""The rows in which processes stop, and no key is to blame.

A hot key's code runs half of the time, so it is the first that a careless rule would blame. One strike fails a row,
although it takes two for a hold. In the end a key does loop, which shows that the row's processes can blame at all.
"""

import contextlib
import itertools
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from chaos.bad_key.trial import HEAP_IS_FULL, SHORT_SHARDS, STORED, STRUCK, WAYS, Trial
from testbed.clusters.units import Unit
from testbed.paths import ROOT
from testbed.processes import Child, frozen
from testbed.unsteady import in_background
from testbed.waiting import PATIENCE, wait_for
from testbed.workloads.bad_key import POLL_S, SOURCES, ask

HOT = "hot"
BAD = "culprit"
# That of the word `brief`.
STEP_S = 0.2
# So many edits in a row take the same way.
STREAK = 5
KILLS = 50
FEW_KILLS = 5
# Longer than `stall_timeout`, and than `--hung-after`.
STALL_S = 12
HANG_S = 35
CROWD_STEP_S = 0.5
CROWD_GATHERS_S = 3
# What each edit leaks. Under Sentry's debugger session, V8 lets the heap grow to four times its limit.
LEAK_MIB = 4
LEAK_WITHIN_S = 300
THREAD_CRASHES = 6
STARVED_S = 60
LOWEST_PRIORITY = 19
SHORT_HUNG_AFTER = "--hung-after=15s"
SILENT = "the application is silent"

INSTRUMENTED_PYTHON = ROOT / "target/instrumented/python/bin/python"


class HotKey:
    """Its callers edit it by each way in turn."""

    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self.text = "brief"
        self.stored = 0

    def keep_editing(self, ended: threading.Event) -> None:
        for number in itertools.count():
            began = time.monotonic()
            is_stored = self.trial.edit(WAYS[number // STREAK % len(WAYS)], HOT, self.text) == STORED
            self.stored += is_stored
            if ended.wait(began + 2 * STEP_S - time.monotonic() if is_stored else POLL_S):
                return

    def await_edits(self) -> None:
        goal = self.stored + 2
        wait_for("edits of the hot key", lambda: self.stored >= goal, STEP_S)

    def owner(self) -> Unit:
        """Returns at a random moment while the key is being edited."""
        self.await_edits()
        unit = self.trial.owner(HOT)
        time.sleep(random.uniform(0, 2 * STEP_S))
        return unit

    def await_move(self, former: Unit) -> None:
        wait_for(f"the hot key to leave {former.name}", lambda: self.trial.owner(HOT) is not former, POLL_S)


Fault = Callable[[Trial, HotKey], None]


def kill(_: Trial, hot: HotKey) -> None:
    hot.owner().application().kill()


def pause_of_the_application(_: Trial, hot: HotKey) -> None:
    unit = hot.owner()
    application = unit.application()
    application.freeze()
    hot.await_move(unit)
    application.thaw()


def pause_until_the_unit_kills(_: Trial, hot: HotKey) -> None:
    application = hot.owner().application()
    application.freeze()
    wait_for("the unit to kill its application", application.has_ended, POLL_S)


def pause_of_the_machine(_: Trial, hot: HotKey) -> None:
    unit = hot.owner()
    with frozen(unit):
        hot.await_move(unit)


def pause_of_all_machines(trial: Trial, hot: HotKey) -> None:
    hot.await_edits()
    with contextlib.ExitStack() as pauses:
        for unit in trial.units.running():
            pauses.enter_context(frozen(unit))
        time.sleep(STALL_S)


@contextlib.contextmanager
def stalled(unit: Unit) -> Iterator[None]:
    """The block must cost the unit's application its shards."""
    application = unit.application()
    silences = unit.output().count(SILENT)
    yield
    wait_for("a stall", lambda: application.has_ended() or unit.output().count(SILENT) > silences, POLL_S)


def code_of_no_key(trial: Trial, hot: HotKey) -> None:
    unit = hot.owner()
    # A Rust service keeps its shards until it is killed.
    seconds = HANG_S if trial.language == "rust" else STALL_S
    with stalled(unit):
        ask(unit.public, f"POST /rooms/{HOT}/stall/{1000 * seconds}", PATIENCE)


def crowd_of_short_steps(trial: Trial, hot: HotKey) -> None:
    unit = hot.owner()
    neighbours = (key for key in trial.keys if trial.owner(key) is unit)
    keys = list(itertools.islice(neighbours, int(STALL_S / CROWD_STEP_S)))

    at_ms = int(1000 * (time.time() + CROWD_GATHERS_S))
    # A Rust service keeps its shards through this.
    effect = contextlib.nullcontext() if trial.language == "rust" else stalled(unit)
    with effect, ThreadPoolExecutor(len(keys)) as callers:
        list(callers.map(lambda key: ask(unit.public, f"POST /rooms/{key}/crowd/{at_ms}", PATIENCE), keys))


def slow_leak(trial: Trial, hot: HotKey) -> None:
    """The hot key's own steps leak, so the heap ends in one of them."""
    application = hot.owner().application()
    hot.text = "leak." * LEAK_MIB + "brief"
    wait_for("the heap to be exhausted", application.has_ended, STEP_S, LEAK_WITHIN_S)
    hot.text = "brief"
    trial.judge.expect("the leak has exhausted the heap", bool(trial.lines(HEAP_IS_FULL)))


def database_outage(trial: Trial, hot: HotKey) -> None:
    hot.await_edits()
    trial.server.crash()
    time.sleep(STALL_S)
    trial.server.start()


def rollout(trial: Trial, _: HotKey) -> None:
    for unit in trial.units.running():
        trial.replace(unit)


def crash_of_another_keys_thread(trial: Trial, hot: HotKey) -> None:
    unit = hot.owner()
    application = unit.application()
    neighbour = next(key for key in trial.keys if trial.owner(key) is unit)

    # A block is not sent again to the next owner, as a call would be.
    trial.edit("open", neighbour, "segfault-in-thread")
    wait_for("the thread to fault", application.has_ended, POLL_S)
    trial.await_units()


def starve(pid: int, core: int) -> None:
    """Leaves a process about one percent of `core`, if another process computes there."""
    # The process may end at any time, and not every kernel schedules sessions as groups.
    with contextlib.suppress(OSError):
        for thread in map(int, os.listdir(f"/proc/{pid}/task")):
            os.sched_setaffinity(thread, {core})
            os.setpriority(os.PRIO_PROCESS, thread, LOWEST_PRIORITY)
        Path(f"/proc/{pid}/autogroup").write_text(str(LOWEST_PRIORITY))


def starvation(trial: Trial, hot: HotKey) -> None:
    core = max(os.sched_getaffinity(0))
    applications = [unit.application() for unit in trial.units.running()]
    hot.text = "compute"
    hot.await_edits()
    stored = hot.stored

    neighbour = Child(trial.units, "neighbour", ["taskset", "-c", str(core), "sh", "-c", "while :; do :; done"], {})
    for _ in range(STARVED_S):
        for application in applications:
            starve(application.pid, core)
        time.sleep(1)
    neighbour.kill()

    trial.judge.expect("the hot key was starved", hot.stored - stored < STARVED_S / STALL_S)
    hot.text = "brief"
    # Only root could give them their priority back.
    for application in applications:
        if not application.has_ended():
            application.kill()


def faults_of(trial: Trial, kills: int) -> list[Fault]:
    if trial.is_short:
        return [pause_of_the_application, *[kill] * FEW_KILLS]

    pauses = [pause_of_the_application, pause_until_the_unit_kills, pause_of_the_machine, pause_of_all_machines]
    # Elsewhere, a leak ends in a kill by the kernel.
    leaks = [slow_leak] if trial.language == "node" else []
    return [code_of_no_key, crowd_of_short_steps, *leaks, *pauses, database_outage, rollout, *[kill] * kills]


def blame_nobody(trial: Trial, faults: list[Fault]) -> None:
    judge = trial.judge
    # One blocked thread then stops a Rust service, as it does the others.
    trial.variables["TOKIO_WORKER_THREADS"] = 1
    if trial.is_short:
        trial.flags.append(SHORT_HUNG_AFTER)
    trial.start(3)

    hot = HotKey(trial)
    with in_background(hot.keep_editing):
        for fault, repeats in itertools.groupby(faults):
            trial.await_units()
            earlier = trial.lines(STRUCK)
            count = len(list(repeats))
            for _ in range(count):
                fault(trial, hot)
            hot.await_edits()
            strikes = [it for it in trial.lines(STRUCK) if it not in earlier]
            judge.expect_none(f"strikes for {count} × {fault.__name__.replace('_', ' ')}", strikes)

    trial.await_units()
    judge.say(f"the hot key has taken {hot.stored} edits")
    judge.expect_none("strikes in the database", trial.strikes())
    if trial.is_short:
        return

    trial.edit("method", BAD, "loop")
    strikes = wait_for("a strike for a loop", trial.strikes, POLL_S)
    judge.expect("a key that does loop gets a strike", [it["key"] for it in strikes] == [BAD])


def blame_nobody_cheaply(trial: Trial) -> None:
    trial.units.shards = SHORT_SHARDS
    blame_nobody(trial, faults_of(trial, FEW_KILLS))


def plain(trial: Trial) -> None:
    """Kills, pauses, blockages, an outage and a rollout hit a hot key."""
    blame_nobody(trial, faults_of(trial, KILLS))


def starved(trial: Trial) -> None:
    """For a minute, the hot key's half second of computing gets about one percent of a core."""
    trial.units.shards = SHORT_SHARDS
    blame_nobody(trial, [starvation])


def crash_in_a_thread(trial: Trial) -> None:
    """The threads of other keys fault while the hot key's code runs."""
    trial.units.shards = SHORT_SHARDS
    blame_nobody(trial, [crash_of_another_keys_thread] * THREAD_CRASHES)


def inspect(trial: Trial) -> None:
    """The same under `node --inspect`."""
    trial.command.insert(1, "--inspect=127.0.0.1:0")
    blame_nobody_cheaply(trial)


def instrumented(trial: Trial) -> None:
    """The same under Sentry and OpenTelemetry."""
    if trial.language == "node":
        trial.command.insert(1, f"--import={SOURCES / 'instrumented.mjs'}")
    else:
        trial.command = [INSTRUMENTED_PYTHON, SOURCES / "instrumented.py"]
    blame_nobody_cheaply(trial)


def uvloop(trial: Trial) -> None:
    """The same under uvloop."""
    trial.command[0] = INSTRUMENTED_PYTHON
    trial.variables["SETUP"] = "uvloop"
    blame_nobody_cheaply(trial)


def thread(trial: Trial) -> None:
    """The same with an event loop that is not on the main thread."""
    trial.variables["SETUP"] = "thread"
    blame_nobody_cheaply(trial)
