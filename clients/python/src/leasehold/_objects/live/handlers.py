"""Calls the service's handlers, which run on the event loop whether they are `async` or not."""

import asyncio
import inspect
from collections.abc import Callable

from ..._core.scope import discard

HANDLER_S = 30.0


async def run_handler(handler: Callable[..., object], *arguments: object) -> None:
    """Raises `TimeoutError` if the handler waits for too long. A plain handler runs without any wait."""
    result = handler(*arguments)
    if result is None or not inspect.isawaitable(result):
        return

    try:
        async with asyncio.timeout(HANDLER_S):
            await result
    except asyncio.CancelledError as error:
        task = asyncio.current_task()
        if task is None or task.cancelling():
            raise
        raise RuntimeError("the handler awaited something that was cancelled") from error


def run_plain_handler(handler: Callable[..., object], argument: object) -> None:
    """Calls a handler that must not wait. A decorator may hide an `async def`, so the result is checked."""
    result = handler(argument)
    if inspect.isawaitable(result):
        discard(result)
        raise TypeError("save and event must not be `async`, but this one returned an awaitable")
