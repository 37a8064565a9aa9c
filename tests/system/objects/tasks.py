"""The tasks of the kind `room` of app.py. tasks.mjs and tasks.rs are its twins.

The step `["start", TASK, TAG]` starts one of those in `define`, under the name TAG. Attempt number N of each does this:
  1. It appends "begun N" to the room's log `log` through a call, and then prints the event `attempt KEY`.
  2. It waits while the file `hold-TAG` exists. A signal prints `signalled KEY`, and ends it unless `deaf-TAG` exists.
  3. It takes the steps `crash` and `fail` with TAG.
  4. It prints `calling KEY`, appends "ended N", and returns N. If that call is refused, it prints `refused KEY`.
`then` appends "result N", and `on_failure` appends "failure ERROR".
The task `talker` has one try. It emits "begun N" before these steps, and the numbers below 3,000 after them.
"""

import asyncio
import os

from events import log, released
from leasehold import AttemptEnded, Task, TaskFailure
from rooms import TASKS, Room, rooms, run, take


@rooms.method
def done(room: Room, result: int) -> None:
    room.log("log").append(f"result {result}")


@rooms.method
def gave_up(room: Room, failure: TaskFailure) -> None:
    room.log("log").append(f"failure {failure.error}")


async def work(task: Task, tag: str) -> int:
    await task.call(run, [["append", "log", f"begun {task.attempt}"]])
    log("attempt", task.key)
    try:
        await released(tag)
    except asyncio.CancelledError:
        log("signalled", task.key)
        if not os.access(f"deaf-{tag}", os.F_OK):
            raise
        await released(tag)
    for step in ("crash", "fail"):
        take(None, [step, tag])
    log("calling", task.key)
    try:
        await task.call(run, [["append", "log", f"ended {task.attempt}"]])
    except AttemptEnded:
        log("refused", task.key)
        raise
    return task.attempt


async def talk(task: Task, tag: str) -> int:
    await task.emit(f"begun {task.attempt}")
    result = await work(task, tag)
    for number in range(3000):
        await task.emit(number)
    return result


def define() -> None:
    TASKS["talker"] = rooms.task(name="talker", then=done, tries=1, output=str | int)(talk)
    for name, options in {
        "single": {"tries": 1},
        "patient": {"tries": 1000},
        "hasty": {"tries": 2, "timeout": 4, "on_failure": gave_up},
        "narrow": {"tries": 1, "limit": 3},
    }.items():
        TASKS[name] = rooms.task(name=name, then=done, **options)(work)
