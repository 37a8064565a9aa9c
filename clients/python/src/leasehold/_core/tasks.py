"""Starts the package's own tasks."""

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, TypeVar

T = TypeVar("T")


def start_task(work: Coroutine[Any, Any, T], context: Context | None = None) -> asyncio.Task[T]:
    """Like `asyncio.create_task`, but `work` never begins before this returns, even with an eager task factory.

    Callers store the task after this call, and `work` may rely on finding it there.
    """
    loop = asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(work, context=context)

    has_returned = False

    async def deferred() -> T:
        if not has_returned:
            await asyncio.sleep(0)
        return await work

    task = loop.create_task(deferred(), context=context)
    has_returned = True
    # A task that is cancelled at once never awaits `work`.
    task.add_done_callback(lambda _: work.close())
    return task
