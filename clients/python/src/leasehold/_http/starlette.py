"""Keeps a Starlette or FastAPI route from beginning once the middleware has ended its request.

`BaseHTTPMiddleware` runs the routes in a task of its own, so `ShardMiddleware` cannot check the lease before each of
that task's steps. If the process is paused until after the lease has ended, that task can wake before the request is
cancelled. So a hook in the router checks the lease.
"""

import functools
import sys
from typing import Any

from .request import stop_if_ended
from .types import Receive, Scope, Send


def install_hooks() -> None:
    """Does nothing unless the application has imported Starlette or FastAPI. It may be called again."""
    if routing := sys.modules.get("starlette.routing"):
        _guard_routes(routing.Router)


@functools.cache
def _guard_routes(router: Any) -> None:
    route = router.__call__

    @functools.wraps(route)
    async def checked(self: object, scope: Scope, receive: Receive, send: Send) -> None:
        stop_if_ended()
        await route(self, scope, receive, send)

    router.__call__ = checked
