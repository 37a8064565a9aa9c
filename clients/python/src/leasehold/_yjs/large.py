"""Keeps the event loop running while a large update is read. That takes up to half a second for each megabyte."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

LARGE_BYTES = 64 * 1024

R = TypeVar("R")


async def on_thread_if_large(work: Callable[[bytes], R], update: bytes) -> R:
    """Nothing else may use what `work` changes, until this returns."""
    if len(update) < LARGE_BYTES:
        return work(update)
    return await asyncio.to_thread(work, update)
