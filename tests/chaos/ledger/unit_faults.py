"""Faults of units and of their applications. Each lasts for a block, and works beside another one.

A fault judges nothing. At its end it removes its cause, and helps the service only as a platform would.
"""

import contextlib
import json
import shlex
import signal
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager

from chaos.ledger.cluster import LAPTOP, Slot
from chaos.ledger.trial import LedgerTrial
from chaos.up.callers import Call
from testbed import calls
from testbed.clusters.units import Unit
from testbed.paths import PYTHON
from testbed.processes import signal_each
from testbed.waiting import poll
from testbed.workloads.ledger_judge import Post

FOR_EVER_S = 3600
# Beside another fault, an application may be unable to take a request. The fault then goes on without that.
TAKES_EFFECT_S = 20
SENDS_PER_TURN = 1000
# As in service.mjs.
SLOW_ITERATION_S = 0.4
# For `objects retry`, by the defects that can get work stopped.
RETRY_FLAGS = {
    "hang": ("--method", "hang"),
    "crash": ("--method", "crash"),
    "arm_crash": ("--alarms",),
    "task_crash": ("--task", "task_crash"),
}


@contextmanager
def killed(trial: LedgerTrial, slot: Slot) -> Iterator[None]:
    with slot.lock:
        trial.site.kill(slot.unit.name)
        yield
        trial.site.start(slot)


@contextmanager
def vanished(trial: LedgerTrial, slot: Slot) -> Iterator[None]:
    """No connection is closed."""
    with slot.lock:
        trial.site.network.cut(slot.unit.name)
        with killed(trial, slot):
            yield
            trial.site.network.heal(slot.unit.name, any)


@contextmanager
def frozen(trial: LedgerTrial, slot: Slot) -> Iterator[None]:
    with slot.lock:
        trial.site.signal_machine(slot.unit.name, signal.SIGSTOP)
        yield
        trial.site.signal_machine(slot.unit.name, signal.SIGCONT)


@contextmanager
def stopped(trial: LedgerTrial, *slots: Slot) -> Iterator[None]:
    with contextlib.ExitStack() as locks:
        for slot in slots:
            locks.enter_context(slot.lock)
        trial.site.terminate(*(it.unit for it in slots))
        yield
        for slot in slots:
            trial.site.start(slot)


def restart(trial: LedgerTrial, slot: Slot) -> None:
    with stopped(trial, slot):
        trial.say(f"{slot.unit.name} has stopped, and starts again")


def roll(trial: LedgerTrial, *slots: Slot, **changes: object) -> None:
    """Replaces units in turn, with other `settings` or another `release`. Without --peers, each gets a new address."""
    site = trial.site
    for slot in slots or site.slots:
        with slot.lock:
            vars(slot).update(changes)
            old = slot.unit
            if site.peers:
                restart(trial, slot)
            else:
                site.start(slot, site.free_machines.popleft())
        trial.until("a new unit", lambda it=slot: it.unit.is_ready() and it.unit.name in site.in_rotation())
        trial.say(f"{slot.unit.log.stem} has replaced {old.log.stem}")
        if not site.peers:
            site.terminate(old)
            site.free_machines.append(old.name)


def kill_application(trial: LedgerTrial, slot: Slot) -> None:
    signal_each(trial.site.applications(slot.unit)[:1], signal.SIGKILL)


@contextmanager
def awaiting_line(trial: LedgerTrial, unit: Unit, line: str) -> Iterator[None]:
    """After the block, waits a while for the application to print this once more."""
    before = unit.output().count(line)
    yield
    if not poll(lambda: unit.output().count(line) > before, 0.2, TAKES_EFFECT_S):
        trial.say(f"{unit.name} has not printed {line!r}")


def stall(trial: LedgerTrial, slot: Slot, seconds: int = FOR_EVER_S) -> None:
    """A request blocks the application's event loop."""
    with awaiting_line(trial, slot.unit, "the ledger stalls"):
        connection = calls.connect(slot.unit.address("application"), timeout=TAKES_EFFECT_S)
        request = f"POST /stalls/{seconds}"
        trial.threads.submit(calls.succeeds, connection, request, **slot.unit.proof(request))


@contextmanager
def slow_loop(trial: LedgerTrial) -> Iterator[None]:
    """Each iteration of the event loop takes `SLOW_ITERATION_S`, in the applications on Node.js."""
    defect = trial.site.defects / "slow_loop"
    defect.touch()
    yield
    defect.unlink()


def send_sigusr2(trial: LedgerTrial, slot: Slot) -> None:
    with slot.lock, awaiting_line(trial, slot.unit, "the ledger got SIGUSR2"):
        if slot.unit.is_ready():
            slot.unit.signal(signal.SIGUSR2)


def stop_during_request(trial: LedgerTrial, slot: Slot) -> Future[Call]:
    """The request waits for a subprocess."""
    with slot.lock:
        with awaiting_line(trial, slot.unit, "the task has begun"):
            call = trial.threads.submit(trial.callers.send, trial.callers.draft("tasks"), "tasks", slot.unit.public)
        restart(trial, slot)
    return call


def stop_during_task(trial: LedgerTrial) -> Post:
    """A worker is stopped while its pool runs a task. Returns what it must post afterwards."""
    post = trial.callers.draft("tasks")
    command = (*trial.site.release.command("python"), "worker", json.dumps(post))
    with (
        trial.site.guest("--worker", "--", *command, LEASEHOLD_KEY=None) as worker,
        awaiting_line(trial, worker, "the task has begun"),
    ):
        return post


def further_unit(trial: LedgerTrial, *arguments: str, **variables: str) -> AbstractContextManager[Unit]:
    return trial.site.guest("--", *trial.site.release.command("python"), *arguments, **variables)


def forking_server(trial: LedgerTrial) -> AbstractContextManager[Unit]:
    program = trial.site.release.program
    words = (PYTHON, "-m", "uvicorn", "--workers", 4, "--app-dir", program.parent, "--factory")
    script = f"exec {shlex.join(map(str, words))} {program.stem}:application --host $HOST --port $PORT"
    return trial.site.guest("--", "sh", "-c", script)


@contextmanager
def laptop(trial: LedgerTrial, reaches_units: bool = False) -> Iterator[Unit]:
    """A unit with production's URL and no other setting of it. No unit can connect to it."""
    site = trial.site
    units = [it for it in site.network.hosts if it.startswith("unit")]
    if reaches_units:
        site.network.drop(LAPTOP, "INPUT", "-p", "tcp", "--syn", "-s", ",".join(map(site.host, units)))
    else:
        site.network.separate(LAPTOP, units)
    yield site.launch(LAPTOP, "--", *site.release.command("python"))
    site.kill(LAPTOP)
    site.network.rules(LAPTOP, "-F")


@contextmanager
def bad_jobs(trial: LedgerTrial, method: str, count: int, after_s: float | None = None) -> Iterator[None]:
    """Sends a message or a timer to so many jobs. Their method has its defect until the block ends."""
    (defect := trial.site.defects / method).touch()
    keys = [f"{method}-{number}" for number in range(count)]
    parts = {f"sender-{first}": keys[first : first + SENDS_PER_TURN] for first in range(0, count, SENDS_PER_TURN)}
    trial.insist([trial.callers.draft(sender, method, to, after_s) for sender, to in parts.items()])
    yield
    defect.unlink()
    if method in RETRY_FLAGS:
        trial.retries.append(RETRY_FLAGS[method])


# The arguments of `bad_jobs`.
TIMER_BURST, SLOW_RECEIVERS, ENDLESS_MESSAGE = ("block", 2000, 5), ("wait", 1000), ("hang", 1)
CRASHING_MESSAGES, CRASHING_TIMERS, CRASHING_ALARMS = ("crash", 30), ("crash", 30, 3), ("arm_crash", 30)
CRASHING_TASKS = ("task_crash", 30)
