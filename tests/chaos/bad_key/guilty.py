"""The rows in which one key does stop its processes."""

import re
import sys
import time
from datetime import datetime

from chaos.bad_key.trial import BLOCKED, HEAP_IS_FULL, KILLED, REFUSALS, STORED, STRUCK, WAYS, Trial, edit_at
from testbed.ports import free_port
from testbed.processes import Child
from testbed.rows import Finding
from testbed.waiting import poll, wait_for
from testbed.workloads.bad_key import KEY, POLL_S

BAD = "culprit"
BYSTANDER = "bystander"
MAX_STRUCK = 3
SERVED_WITHIN_S = 45
CRASHES_AT_ONCE = ("crash", "segfault")
# By the place of a fault: the way of the edit that causes it, and the name of that code in the log.
PLACES = {
    "method": ("method", "edit"),
    "open": ("open", "open"),
    "handler": ("socket", "message"),
    "load": ("socket", "load"),
}
# It reports a signal as a shell does, but leaves the holder time to see which thread has crashed.
SLOW_SCRIPT = """
import os, sys, time
child = os.posix_spawnp(sys.argv[1], sys.argv[1:], os.environ)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
time.sleep(0.1)
sys.exit(128 - os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
# An alarm with so many marks is a suspect, and so is a task with so many crashes.
SUSPECT = 2
MARKS = "SELECT max(marks) FROM leasehold_objects.crash_marks"
CRASHES = "SELECT max((task::json ->> 'crashes')::int) FROM leasehold_objects.messages"


def first_strike_time(trial: Trial) -> float:
    """A Rust service is struck when its unit kills it."""
    lines = trial.lines(KILLED if trial.language == "rust" else STRUCK)
    return min(datetime.fromisoformat(re.search(r"\d{4}-\S+Z", line)[0]).timestamp() for line in lines)


def names_the_fault(trial: Trial, text: str, place: str, fault: str) -> bool:
    """Whether the text names the function of the fault, or else its method or handler where no stack can be had."""
    has_stack = trial.language != "rust" and fault not in CRASHES_AT_ONCE
    return (fault if has_stack else PLACES[place][1]) in text


def suffer(trial: Trial, place: str, fault: str) -> None:
    """The key's caller repeats the fault until the key is held, and goes on while all other keys are edited."""
    way = PLACES[place][0]
    if place == "load":
        trial.store("method", BAD, f"on-load.{fault}")

    began = time.time()
    with trial.repeating(way, BAD, "unheard" if place == "load" else fault):
        trial.await_hold(BAD)
        held = time.time()
        trial.store_everywhere("after")
        served = time.time()

    judge = trial.judge
    struck = first_strike_time(trial)
    judge.say(f"after the first bad edit: struck at {struck - began:.1f} s, held at {held - began:.1f} s")
    what = "from the first strike until all other keys were edited"
    if trial.is_short:
        judge.say(f"{what}: {served - struck:.1f} s")
    else:
        judge.expect_within(what, served - struck, SERVED_WITHIN_S)

    judge.expect("the log names the key at a strike", any(BAD in line for line in trial.lines(STRUCK)))
    if fault == "heap":
        judge.expect("the heap was exhausted", bool(trial.lines(HEAP_IS_FULL)))
    if fault not in CRASHES_AT_ONCE:
        lines = [line for line in trial.lines(BLOCKED) if f'key="{BAD}" code="{PLACES[place][1]}"' in line]
        judge.expect("the log names what blocks", any(names_the_fault(trial, it, place, fault) for it in lines))


def check_the_hold(trial: Trial, place: str, fault: str) -> list[str]:
    """Returns the edits that the key has taken meanwhile."""
    judge = trial.judge
    way = PLACES[place][0]
    shown = trial.await_shown_hold()
    judge.expect(f"its caller gets {REFUSALS[way]}", trial.is_refused(way, BAD))

    others = [it for it in WAYS if it != way]
    for other in others:
        trial.store(other, BAD, f"by-{other}")
    trial.store("relay", BAD, "relayed")
    judge.expect("its message and its timer run", poll(lambda: trial.edits(BAD).count("relayed") >= 2, POLL_S))

    judge.say(f"status says: {shown}")
    judge.expect("status names this key alone", list(shown) == [BAD])
    judge.expect("status says where it has stopped", names_the_fault(trial, shown.get(BAD, ""), place, fault))
    judge.expect("the gauge is 1", poll(lambda: trial.gauge() == 1, POLL_S))
    return [*(f"by-{it}" for it in others), "relayed"]


def restart_mended(trial: Trial) -> None:
    old = trial.units.running()
    for unit in old:
        trial.units.kill_with_children(unit)

    trial.variables["MENDED"] = 1
    for unit in [trial.add_unit() for _ in old]:
        unit.await_ready()


def hold_and_mend(trial: Trial, place: str, fault: str, units: int = 3) -> None:
    # A loop is struck only if it gets enough of a core, and a short row must pass on a busy machine.
    if trial.is_short and fault == "loop":
        fault = "hang"

    judge = trial.judge
    way = PLACES[place][0]
    trial.start(units)
    trial.store_everywhere("before")
    trial.store("method", BAD, "before")

    suffer(trial, place, fault)
    edits = check_the_hold(trial, place, fault)
    struck = trial.count("fault")
    judge.note(Finding("processes that were struck", str(struck), f"at most {MAX_STRUCK}", struck <= MAX_STRUCK))

    restart_mended(trial)
    if trial.is_short:
        # A new owner waits only a second for the holds, which a busy database can miss.
        trial.await_shown_hold()
    judge.expect("the hold outlasts a restart of all units", trial.is_refused(way, BAD))

    trial.await_shown_hold()
    trial.units.admin("objects", "retry", "room", BAD)
    trial.store(way, BAD, fault)

    planted = [f"on-load.{fault}"] if place == "load" else []
    kept = list(dict.fromkeys(trial.edits(BAD)))
    judge.expect("after a retry, it has its edits and no others", kept == ["before", *planted, *edits, fault])
    judge.expect("status and the gauge are clear", poll(lambda: trial.shown_holds() == {} and not trial.gauge(), POLL_S))
    judge.expect_none("other keys that lack an edit", trial.keys_without("before", "after"))
    judge.expect_none("other keys with a strike", [it for it in trial.strikes() if it["key"] != BAD])


def case_119_a_method_loops_and_its_caller_keeps_trying(trial: Trial) -> None:
    """Case 119: a method never returns, and its caller keeps trying."""
    hold_and_mend(trial, "method", "loop")


def case_120_a_client_resends_the_edit_that_hangs_its_room(trial: Trial) -> None:
    """Case 120: a client resends the edit that hangs its room."""
    hold_and_mend(trial, "handler", "loop")


def lone_unit(trial: Trial) -> None:
    """A handler loops on the only unit."""
    hold_and_mend(trial, "handler", "loop", units=1)


def under_a_script(trial: Trial) -> None:
    """A method faults, and the application's parent is a script."""
    trial.command = [sys.executable, "-c", SLOW_SCRIPT, *trial.command]
    trial.start(3)
    suffer(trial, "method", "segfault")
    trial.judge.say(f"{trial.count('fault')} processes were stopped")


def stop_beside_a_task_and_an_alarm(trial: Trial, times: int) -> list[int]:
    """Stops the only unit's application so often. Returns the alarm's marks and the task's crashes."""

    def await_both(processes: int) -> None:
        wait_for("the task and the alarm to run", lambda: min(map(trial.count, ("task", "alarm"))) >= processes, POLL_S)

    trial.start(1)
    trial.store("method", BAD, "before")
    trial.store("linger", BYSTANDER, "-")
    await_both(1)
    for number in range(1, times + 1):
        trial.edit("method", BAD, "loop" if trial.language == "rust" else "crash")
        await_both(number + 1)
        trial.await_units()
    return [int(trial.units.sql(query)) for query in (MARKS, CRASHES)]


def bystanders(trial: Trial) -> None:
    """A task and an alarm run beside both strikes. The held key is then deleted."""
    judge = trial.judge
    judge.expect("neither is a suspect", max(stop_beside_a_task_and_an_alarm(trial, 2)) < SUSPECT)
    judge.expect("the key is held", trial.is_refused("method", BAD))

    trial.units.admin("objects", "delete", "room", BAD)
    trial.store("method", BAD, "anew")
    judge.expect("after a delete, it begins anew", set(trial.edits(BAD)) == {"anew"})
    judge.expect("status is clear", poll(lambda: trial.shown_holds() == {}, POLL_S))


def no_holds(trial: Trial) -> None:
    """The same two stops, with `hold_keys` off."""
    judge = trial.judge
    trial.variables["NO_HOLDS"] = 1
    judge.expect("the task and the alarm are suspects", min(stop_beside_a_task_and_an_alarm(trial, 2)) >= SUSPECT)
    judge.expect("the key is served", not trial.is_refused("method", BAD))
    judge.expect_none("strikes", trial.strikes())


def dev(trial: Trial) -> None:
    """Under `dev`, a method takes a long step three times. In Python and Node.js it then crashes."""
    port = free_port()
    address = f"127.0.0.1:{port}"
    command = [trial.units.bin / "shard-manager", "dev", KEY, "--", *trial.command]
    variables = {"PORT": port, "UNIT": "dev", "XDG_RUNTIME_DIR": trial.units.folder, "EVENTS": trial.events_file}
    process = Child(trial.units, "dev", command, {name: str(it) for name, it in variables.items()})
    wait_for("the banner", lambda: process.must_run() or "Ctrl-C" in process.log.read_text(), POLL_S)

    for number in range(3):
        edit_at(address, "method", BAD, "slow.crash")
        is_served = poll(lambda: edit_at(address, "method", BAD, "good") == STORED, POLL_S)
        trial.judge.expect(f"the key is served after step {number + 1}", is_served)

    lines = process.log.read_text().splitlines()
    trial.judge.expect("the log names what blocks", any(BLOCKED in it and BAD in it for it in lines))
    trial.judge.expect_none("strikes", [it for it in lines if STRUCK in it])
