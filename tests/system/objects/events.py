"""How the application of app.py tells a test what has happened, and waits for it."""

import asyncio
import os

POLL = 0.01


class PlannedFailure(Exception):
    pass


def log(event: str, value: str) -> None:
    os.write(1, f"event {event} {value}\n".encode())


async def released(name: str) -> None:
    while os.access(f"hold-{name}", os.F_OK):
        await asyncio.sleep(POLL)
