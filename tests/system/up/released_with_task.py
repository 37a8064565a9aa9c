"""The next release of the service of 23515d3. It has a task, which takes the steps of `edit`."""

import asyncio
import runpy
import sys
from pathlib import Path
from typing import Any

from leasehold import Task, Turn

service = runpy.run_path(str(Path(__file__).resolve().parents[2] / "compat/23515d3/rooms.py"))
rooms = service["rooms"]
edit = rooms.method(name="edit_for_task")(service["edit"])


@rooms.task
async def later(task: Task, steps: list[Any]) -> None:
    await task.call(edit, steps)


@rooms.method
def edit_later(turn: Turn[dict[str, Any]], steps: list[Any]) -> None:
    later.start(turn, steps, name="far")


asyncio.run(service["main"](*sys.argv[1:]))
