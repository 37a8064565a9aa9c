"""ASGI middleware: it joins at start-up, enters the shard of each request, and drains before the server closes."""

from collections.abc import Callable
from typing import Any
from urllib.parse import quote, unquote

from . import _django
from ._entered import EnteredRequest
from ._lifespan import App, Lifespan, Receive, Scope, Send
from ._not_mine import PROBLEM_HEADERS, NotMine, no_shard, problem_body
from ._object_errors import answerable_in
from ._reply import MEMBER_HEADER, Reply
from ._request import Request, current
from ._shards import Shards

__all__ = ["ShardMiddleware", "key_from_header", "key_from_path", "key_from_query"]

KeyFunction = Callable[[Scope], str | None]

PROBE_PATH = "/.well-known/leasehold-member"
# A gateway asks again by itself. It must hear a refusal before its deadline, and while it holds back a long body.
MAX_GATEWAY_PATIENCE_S = 0.5


class _BadKey(ValueError):
    """The request is answered with 400 and this message."""


def key_from_header(name: str = "Leasehold-Key") -> KeyFunction:
    """Takes the key from a header, in percent-encoded UTF-8.

    Args:
        name: The header. A gateway sets `Leasehold-Key` wherever it found the key.
    """
    wanted = name.lower().encode()

    def key(scope: Scope) -> str | None:
        return next((unquote(value, errors="strict") for found, value in scope["headers"] if found == wanted), None)

    return key


def key_from_path(pattern: str) -> KeyFunction:
    """Takes the key from paths that begin as `pattern` does, such as `/rooms/{key}`. A `*` matches any one segment."""
    wanted = pattern.rstrip("/").split("/")
    if wanted[0] or wanted.count("{key}") != 1:
        raise ValueError(f"pattern must be a path with one segment {{key}}, such as /rooms/{{key}}, not {pattern!r}")
    index = wanted.index("{key}")

    def key(scope: Scope) -> str | None:
        # In the raw path, a slash within the key is still encoded.
        path = scope.get("raw_path") or quote(scope["path"]).encode()
        found = path.split(b"/")[: len(wanted)]
        if len(found) < len(wanted) or any(
            wanted[at] not in ("*", unquote(found[at])) for at in range(len(wanted)) if at != index
        ):
            return None
        return unquote(found[index], errors="strict") or None

    return key


def key_from_query(name: str) -> KeyFunction:
    """Takes the key from the query parameter `name`. A request that has it twice gets 400."""
    if not name:
        raise ValueError("name must be the name of a query parameter")

    def key(scope: Scope) -> str | None:
        pairs = (pair.partition(b"=") for pair in scope.get("query_string", b"").replace(b"+", b" ").split(b"&"))
        values = [value for found, _, value in pairs if unquote(found) == name]
        if len(values) > 1:
            raise _BadKey(f"the query has {len(values)} values of {name}; expected one key")
        return unquote(values[0], errors="strict") if any(values) else None

    return key


class ShardMiddleware:
    """Add it with `app.add_middleware(ShardMiddleware, shards=leasehold.join(...))`, or wrap any ASGI application.

    It joins after your own start-up code, unless `shards` have joined already, and leaves before your shutdown code.
    On SIGTERM or SIGINT it hands every shard over, redirects for `linger` seconds, and only then lets the server stop.
    `NotMine` becomes its HTTP response, or a 500 if the request has entered a shard before. An `ObjectError` becomes
    its response too.

    If `key` returns a key for a request, its shard is entered with `patience` until the application returns, and the
    entry is `request.state.entry`. At a hand-over or a loss, such a WebSocket is closed with code 1012, and the event
    stream of a GET ends. Any other request gets the grace, less a quarter for `on_revoked`. Then, or at a loss, it is
    cancelled, and its caller gets a 504 or a broken connection.
    """

    def __init__(
        self, app: App, shards: Shards[Any], key: KeyFunction | None = None, patience: float = 2, linger: float = 1
    ) -> None:
        """Wraps an application.

        Args:
            app: The ASGI application. `add_middleware` passes it for you.
            shards: What `leasehold.join` returned.
            key: Finds a request's key in its ASGI scope, as `key_from_header()` does. Without it, the middleware enters
                no shard.
            patience: How many seconds a request waits for a shard that is loading or moving. A gateway's request waits
                0.5 at most, and is sent again.
            linger: For how many seconds a stopping server redirects callers after its last shard has gone.
        """
        self._app, self._shards, self._key, self._patience, self._linger = app, shards, key, patience, linger
        _django.watch_exceptions()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await Lifespan(self._shards, self._linger, receive, send).run(self._app, scope)
            return
        member = self._shards._member
        # A mounted application may have a middleware of its own.
        is_nested = "leasehold.request" in scope
        request = scope.setdefault("leasehold.request", Request(member))
        reply = Reply(scope, send, request, member.id)
        names = {name for name, _ in scope.get("headers", ())}
        from_gateway = MEMBER_HEADER in names or b"expect" in names
        patience = min(self._patience, MAX_GATEWAY_PATIENCE_S) if from_gateway else self._patience
        token = current.set(request)
        try:
            if await self._check_member(scope, reply):
                # A gateway can send a long body elsewhere only before it is read, so do not let `new_key` refuse it later.
                if not member.serving and {MEMBER_HEADER, b"expect"} <= names and b"leasehold-key" not in names:
                    raise no_shard("this process serves no shard now")
                await self._serve(scope, receive, reply, patience)
        except Exception as error:
            ours = answerable_in(error)
            if ours is None or reply.begun and not reply.is_websocket:
                await reply.flush()
                raise
            await reply.answer_error(ours)
        finally:
            current.reset(token)
            if not is_nested:
                del scope["leasehold.request"]
        await reply.flush()

    async def _check_member(self, scope: Scope, reply: Reply) -> bool:
        """F7: answers probes, and requests that are meant for another member. Returns whether this is neither."""
        member = self._shards._member
        meant = {value.decode("latin-1") for name, value in scope.get("headers", ()) if name == MEMBER_HEADER}
        if not meant:
            return True
        # An older holder does not tell the id.
        if meant != {member.id} and (member.id is not None or not member.shard_count):
            body = problem_body(421, "WRONG_MEMBER", "the request is meant for another member", {})
            await reply.answer(421, PROBLEM_HEADERS | {"leasehold-member": member.id or "none"}, body)
        elif scope.get("method") == "GET" and scope["path"] in (PROBE_PATH, scope.get("root_path", "") + PROBE_PATH):
            await reply.answer(204, {}, b"")
        else:
            scope["headers"] = [field for field in scope["headers"] if field[0] != MEMBER_HEADER]
        return not reply.begun

    async def _serve(self, scope: Scope, receive: Receive, reply: Reply, patience: float) -> None:
        try:
            key = self._key(scope) if self._key else None
        except (UnicodeDecodeError, _BadKey) as error:
            why = error if isinstance(error, _BadKey) else "the key is not percent-encoded UTF-8"
            await reply.answer(400, {"content-type": "text/plain"}, f"{why}\n".encode())
            return
        if key is None:
            await self._app(scope, receive, reply.send)
            return
        try:
            if not self._shards._member.shard_count:
                raise no_shard("this process has not joined; ShardMiddleware joins in the server's lifespan")
            entry = await self._shards.enter(key, patience).__aenter__()
        except NotMine as refusal:
            await reply.answer(refusal.status, refusal.headers, refusal.body)
            return
        scope["state"] = {**scope.get("state", {}), "entry": entry}
        await EnteredRequest(entry, receive, reply).run(self._app, scope)
