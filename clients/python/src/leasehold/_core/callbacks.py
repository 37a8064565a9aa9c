"""Runs a function of the service, whether it is an `async def` or a plain one."""

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any


def is_failure(error: BaseException) -> bool:
    """Whether `error` means that the service's code has failed, and not that its task or the process is ending.

    That includes errors that are no `Exception`, such as the panic of a library that is written in Rust.
    """
    return not isinstance(error, asyncio.CancelledError | GeneratorExit | SystemExit | KeyboardInterrupt)


async def call(function: Callable[..., Any], *arguments: object) -> Any:
    """Awaits an `async def` on the event loop, or runs a plain function in a thread of its own."""
    if inspect.iscoroutinefunction(function):
        return await function(*arguments)
    result = await _in_thread(function, arguments)
    # A decorator may hide an `async def` behind a plain function.
    return await result if inspect.iscoroutine(result) else result


async def _in_thread(function: Callable[..., Any], arguments: tuple[object, ...]) -> Any:
    # Each call gets its own thread. Callbacks that hang would fill a pool and so stop other shards, and a pool would
    # keep the process from ending.
    outcome: Future[tuple[Any, BaseException | None]] = Future()

    def run() -> None:
        try:
            outcome.set_result((function(*arguments), None))
        except BaseException as error:  # noqa: BLE001 - raised again on the event loop
            outcome.set_result((None, error))

    finished = asyncio.wrap_future(outcome)
    context = contextvars.copy_context()
    threading.Thread(target=context.run, args=(run,), name="leasehold-callback", daemon=True).start()

    try:
        result, error = await asyncio.shield(finished)
    except asyncio.CancelledError:
        # A thread cannot be cancelled, and the shard must not be released while it runs. So wait for the thread, unless
        # a second cancellation comes.
        await asyncio.shield(finished)
        raise

    if error is not None:
        raise error
    return result
