"""Delays the shutdown of a Hypercorn worker until its shards are handed over.

Hypercorn's main process sends its worker no signal. It sets a shared event, which the worker polls. So the event's
`is_set` is replaced by one that stays false until the hand-over is done.
"""

import asyncio
import multiprocessing
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def delaying_shutdown(asked: asyncio.Event) -> Iterator[Callable[[], None] | None]:
    """Sets `asked` when Hypercorn wants to stop. Yields the function that lets the worker stop.

    It yields `None` if this process is not a Hypercorn worker.
    """
    # This uses private attributes, because neither ASGI nor Hypercorn gives notice before the port is closed.
    process = multiprocessing.current_process()
    is_worker = getattr(getattr(process, "_target", None), "__module__", None) == "hypercorn.asyncio.run"
    event = getattr(process, "_kwargs", {}).get("shutdown_event")
    if not is_worker or event is None:
        yield None
        return

    was_set = event.is_set
    drained = asyncio.Event()

    def is_set() -> bool:
        if was_set():
            asked.set()
        return drained.is_set()

    event.is_set = is_set
    try:
        yield drained.set
    finally:
        event.is_set = was_set
