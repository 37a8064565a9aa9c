"""Keeps callers busy while a test does something else."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor


@contextlib.contextmanager
def repeating(*actions, pause=0.1):
    """Each action has a thread during the block. None may fail."""
    done = threading.Event()

    def repeat(action):
        while not done.wait(pause):
            action()

    with ThreadPoolExecutor(len(actions)) as threads:
        loops = [threads.submit(repeat, it) for it in actions]
        try:
            yield
        finally:
            done.set()
        for loop in loops:
            loop.result()
