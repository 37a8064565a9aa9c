"""A clock that stands still while the event loop has work, and then jumps to the next timer."""

import asyncio
import sys

from leasehold._core import clock


def simulate_time(monkeypatch):
    """Puts the running loop and the package on that clock. The test must wait for no thread and no other process."""
    loop = asyncio.get_running_loop()
    select = loop._selector.select
    loop_began = loop.time()
    package_began = clock.now()
    passed = 0.0

    def select_without_waiting(timeout):
        nonlocal passed
        if timeout is None:
            return select(timeout)
        events = select(0)
        if not events and timeout > 0:
            # A timer is due only once the clock has passed it, despite rounding.
            passed += timeout + 1e-6
        return events

    monkeypatch.setattr(loop._selector, "select", select_without_waiting)
    monkeypatch.setattr(loop, "time", lambda: loop_began + passed)

    real_now = clock.now
    for name, module in list(sys.modules.items()):
        if name.startswith("leasehold") and getattr(module, "now", None) is real_now:
            monkeypatch.setattr(module, "now", lambda: package_began + passed)
