"""ASGI middleware: it joins at start-up, enters the shard of each request, and drains before the server closes."""

import math
from collections.abc import Awaitable, Callable, Iterable
from typing import Any
from urllib.parse import unquote

from ._core.caller import Latest, current
from ._core.clock import now
from ._core.errors import milliseconds
from ._core.interface import Lifecycle
from ._core.not_mine import NotMine, no_shard
from ._core.responses import PROBLEM_HEADERS, problem_body
from ._core.watch.work import watch_steps
from ._http import calls, django, probes, proof, starlette
from ._http.entered import EnteredRequest
from ._http.keys import KEY_HEADER, BadKey, gateway_key, header_values, one_key, paths
from ._http.lifespan import Lifespan, warn_under_daphne
from ._http.probes import PROBE_PATH
from ._http.proof import PROOF_HEADER
from ._http.reply import MEMBER_HEADER, Reply
from ._http.request import Request, answerable_in
from ._http.types import App, Receive, Scope, Send
from ._http.uvicorn import UvicornSocket
from ._shards import Shards

__all__ = ["ShardMiddleware", "key_from_cookie", "key_from_header", "key_from_path", "key_from_query"]

KeyFunction = Callable[[Scope], str | None]

# If this header has the value `added`, the gateway has added the request's `Expect` header.
EXPECT_HEADER = b"leasehold-expect"
GATEWAY_HEADERS = (MEMBER_HEADER, EXPECT_HEADER, PROOF_HEADER)
# The longest that a request from a gateway waits for its shard. It is short because the gateway retries by itself. For
# that, the refusal must arrive before the gateway's deadline, and before the gateway begins to send a long body.
MAX_GATEWAY_PATIENCE_S = 0.5


def key_from_header(name: str = "Leasehold-Key", *, decode: bool = True) -> KeyFunction:
    """Takes the key from a header. A request that repeats the header with different values gets 400.

    Args:
        name: The header. A gateway always copies the key into `Leasehold-Key` as percent-encoded UTF-8, no matter where
            in the request it found the key.
        decode: Whether to percent-decode a header other than `Leasehold-Key`. A gateway routes by the undecoded value,
            so a request that it has routed by this header is never decoded. With `True`, a direct caller can therefore
            get a different key for the same value. With `False`, both get the same key.
    """
    wanted = name.lower()
    if wanted == KEY_HEADER:
        return gateway_key

    def key(scope: Scope) -> str | None:
        values = header_values(scope, wanted)
        plain = one_key(wanted, values, decode=False)
        if decode and plain and "%" in plain and plain != gateway_key(scope):
            return one_key(wanted, values)
        return plain

    return key


def key_from_path(pattern: str, *, allow_slash: bool = True) -> KeyFunction:
    """Takes the key from paths that begin as `pattern` does, such as `/rooms/{key}`. A `*` matches any one segment.

    A pattern that ends with `{*key}` takes the rest of the path, with its slashes.

    Args:
        pattern: It may leave out the server's `root_path`, or the path at which the application is mounted.
        allow_slash: With `False`, a key that has `%2F` gets 400. Frameworks decode `%2F` before they match a route. So
            `/rooms/a%2Fb` has the key `a/b` here, but reaches the route `/rooms/{name}/b` with the name `a`.
    """
    wanted = pattern.rstrip("/").split("/")
    takes_rest = wanted[-1] == "{*key}" and "{key}" not in wanted
    if takes_rest:
        wanted[-1] = "{key}"
    if wanted[0] or wanted.count("{key}") != 1:
        expected = "a path with one segment {key}, such as /rooms/{key}, or one that ends with {*key}"
        raise ValueError(f"pattern must be {expected}, not {pattern!r}")
    index = wanted.index("{key}")

    def key(scope: Scope) -> str | None:
        for found in paths(scope):
            if len(found) < len(wanted):
                continue
            if not all(part in ("*", "{key}", unquote(segment)) for part, segment in zip(wanted, found, strict=False)):
                continue

            segments = found[index:] if takes_rest else [found[index]]
            if not allow_slash and any("/" in unquote(segment) for segment in segments):
                raise BadKey("path: the key has %2F; expected a key without a slash")
            return one_key("path", [b"/".join(segments)])
        return None

    return key


def key_from_query(name: str) -> KeyFunction:
    """Takes the key from the query parameter `name`. A request that has it twice gets 400."""
    if not name:
        raise ValueError("name must be the name of a query parameter")

    def key(scope: Scope) -> str | None:
        query = scope.get("query_string", b"").replace(b"+", b" ")
        pairs = (pair.partition(b"=") for pair in query.split(b"&"))
        return one_key(name, [value for found, _, value in pairs if unquote(found) == name])

    return key


def key_from_cookie(name: str) -> KeyFunction:
    """Takes the key from the first cookie that is called `name`, in percent-encoded UTF-8."""
    if not name:
        raise ValueError("name must be the name of a cookie")
    start = f"{name}=".encode()

    def key(scope: Scope) -> str | None:
        pairs = (pair.strip() for line in header_values(scope, "cookie") for pair in line.split(b";"))
        value = next((pair.removeprefix(start) for pair in pairs if pair.startswith(start)), b"")
        is_quoted = len(value) > 1 and value[:1] == value[-1:] == b'"'
        return one_key(name, [value[1:-1] if is_quoted else value])

    return key


class ShardMiddleware:
    """Add it with `app.add_middleware(ShardMiddleware, shards=leasehold.join(...))`, or wrap any ASGI application.

    It joins after your own start-up code, unless `shards` have joined already, and leaves before your shutdown code. On
    SIGTERM or SIGINT it hands every shard over, redirects for `linger` seconds, and only then lets the server stop. A
    `NotMine` becomes its HTTP response, which promises that nothing ran. If the request has already entered a shard,
    the response is a 500 instead. An `ObjectError` becomes its response too. Other processes call methods through this
    middleware, at `POST /.well-known/leasehold-call`.

    Under `shard-manager up`, it serves only requests that have come through a gateway of the cluster, and those for
    `open_paths`.

    If `key` returns a key for a request, the middleware enters that key's shard, and waits up to `patience` for it. The
    request stays inside until the application returns, and its entry is `request.state.entry`. A request that a gateway
    has routed by a different key gets 400.

    When the shard is handed over or lost, a WebSocket inside it is closed with code 1012, and the event stream of a GET
    ends. Any other request gets the whole grace to finish. It is cancelled when the grace is over, or at once if the
    shard is lost. Its caller then gets a 504 or a broken connection. A connection of a live object is closed by its
    instance, which first saves and sends what it has.

    Work after the response, such as FastAPI's `BackgroundTasks`, gets as much time in a hand-over as a request does. It
    is not cancelled if the shard is lost.
    """

    def __init__(
        self,
        app: App,
        shards: Shards[Any],
        key: KeyFunction | None = None,
        patience: float = 2,
        linger: float = 1,
        *,
        max_upload_pause: float | None = None,
        open_paths: Iterable[str] = (),
    ) -> None:
        """Wraps an application.

        Args:
            app: The ASGI application. `add_middleware` passes it for you.
            shards: What `leasehold.join` returned.
            key: Finds a request's key in its ASGI scope, as `key_from_header()` does. Without it, the middleware enters
                no shard.
            patience: How many seconds a request waits for a shard that is loading or moving. A request from a gateway
                waits at most 0.5 s, because the gateway retries it.
            linger: For how many seconds a stopping server redirects callers after its last shard has gone.
            max_upload_pause: For how many seconds an upload may pause during a hand-over before it is broken off. By
                default it has the whole grace.
            open_paths: Whole paths, such as `/metrics`, that anybody who reaches this process's own port may request.
        """
        self._open_paths = proof.checked_paths(open_paths)
        self._max_upload_pause = (
            math.inf if max_upload_pause is None else milliseconds("max_upload_pause", max_upload_pause) / 1000
        )
        self._app = app
        self._shards = shards
        self._key = key
        self._patience = patience
        self._linger = linger

        django.install_hooks()
        starlette.install_hooks()
        probes.hide_from_access_log()
        warn_under_daphne()

    @property
    def _executor(self) -> Lifecycle:
        return self._shards._executor

    def _end_followers(self) -> None:
        self._shards._objects.requests.end_polls()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await Lifespan(self._executor, self._linger, self._end_followers, receive, send).run(self._app, scope)
            return

        membership = self._executor.membership
        # A mounted application may have a middleware of its own, which then shares the outer one's `Request`.
        is_nested = "leasehold.request" in scope
        if not is_nested:
            uvicorn_socket = UvicornSocket.find(receive) if scope["type"] == "websocket" else None
            scope["leasehold.request"] = Request(membership, scope, uvicorn_socket)
        request = scope["leasehold.request"]
        reply = Reply(scope, send, request, membership.id)
        names = {name for name, _ in scope.get("headers", ())}
        request.is_from_gateway |= MEMBER_HEADER in names
        request.is_routed_without_key = request.is_from_gateway and b"leasehold-key" not in names
        if b"idempotency-key" in names and not is_nested:
            request.note_idempotency_key(scope)

        token = current.set(request)
        try:
            if MEMBER_HEADER in names and not await self._check_member(scope, reply):
                return
            if calls.is_call(scope) and "store" in self._shards._options:
                await calls.serve(scope, receive, reply, self._shards._objects.requests.serve)
            elif not is_nested and not self._may_serve(scope):
                await proof.refuse(reply, is_from_gateway=request.is_from_gateway)
            else:
                Latest.caller = now()

                # A gateway can send a long body elsewhere only before it is read. An upload without a key may call
                # `new_key`, which fails if this process serves no shard. So refuse it now in that case, while it can
                # still go elsewhere.
                if not membership.serves_any and {MEMBER_HEADER, b"expect"} <= names and b"leasehold-key" not in names:
                    raise no_shard("this process serves no shard now")

                if not names.isdisjoint(GATEWAY_HEADERS):
                    _hide_gateway_headers(scope)
                if self._key:
                    await self._serve(scope, receive, reply, request)
                else:
                    await self._run_app(scope, receive, reply.send)
        except Exception as error:
            ours = answerable_in(error)
            if ours is None or (reply.begun and not reply.is_websocket):
                await reply.flush()
                raise
            await reply.answer_error(ours)
        finally:
            current.reset(token)
            if not is_nested:
                request.scope = None
                del scope["leasehold.request"]
        await reply.flush()

    async def _check_member(self, scope: Scope, reply: Reply) -> bool:
        """Answers a gateway's probe, or a request that is meant for another executor.

        Returns `True` if the request is neither, and so still needs an answer.
        """
        membership = self._executor.membership
        meant = {value.decode("latin-1") for name, value in scope.get("headers", ()) if name == MEMBER_HEADER}
        if meant != {membership.id}:
            body = problem_body(421, "WRONG_MEMBER", "the request is meant for another member", {})
            await reply.answer(421, PROBLEM_HEADERS | {"leasehold-member": membership.id or "none"}, body)
        elif scope.get("method") == "GET" and scope["path"] in (PROBE_PATH, scope.get("root_path", "") + PROBE_PATH):
            await reply.answer(204, {}, b"")
        return not reply.begun

    def _may_serve(self, scope: Scope) -> bool:
        """Whether the request has a gateway's proof, or needs none."""
        keys = self._executor.membership.proof_keys
        return keys is None or proof.is_proven(scope, keys) or proof.is_open(scope, self._open_paths)

    def _key_of(self, scope: Scope, request: Request) -> str | None:
        """The request's key. Raises `BadKey` if a gateway has routed the request by another key.

        The application must not get such a request, because an access check in front of the service may have seen only
        the gateway's key.
        """
        key = self._key(scope) if self._key else None
        if key is not None and request.is_from_gateway and gateway_key(scope) not in (None, key):
            raise BadKey(
                "leasehold-key: it differs from the key that the service reads; "
                "check the gateway's route.key"
            )
        return key

    async def _serve(self, scope: Scope, receive: Receive, reply: Reply, request: Request) -> None:
        """Enters the shard of the request's key, if it has a key, and runs the application."""
        try:
            key = self._key_of(scope, request)
        except (UnicodeDecodeError, BadKey) as error:
            why = error if isinstance(error, BadKey) else "the key is not percent-encoded UTF-8"
            await reply.answer(400, {"content-type": "text/plain"}, f"{why}\n".encode())
            return

        if key is None:
            await self._run_app(scope, receive, reply.send)
            return

        request.key = key
        patience = min(self._patience, MAX_GATEWAY_PATIENCE_S) if request.is_from_gateway else self._patience
        try:
            if not self._executor.membership.has_joined:
                raise no_shard("this process has not joined; ShardMiddleware joins in the server's lifespan")
            entry = await self._shards.enter(key, patience).__aenter__()
        except NotMine as refusal:
            await reply.answer(refusal.status, refusal.headers, refusal.body)
            return

        scope["state"] = {**scope.get("state", {}), "entry": entry}
        membership = self._executor.membership
        entered = EnteredRequest(membership, entry._call, request, receive, reply, self._max_upload_pause)
        request.may_go_on = entered.may_go_on
        await entered.run(self._run_app, scope)

    def _run_app(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        return watch_steps(self._app(scope, receive, send))


def _hide_gateway_headers(scope: Scope) -> None:
    """Removes the headers that a gateway has added for the middleware, so that the application does not see them.

    Removing `Expect` is safe: the server has noted it by now, and sends `100 Continue` when the body is first read.
    """
    fields = [(name, value) for name, value in scope["headers"]]
    hidden = set(GATEWAY_HEADERS)
    if (EXPECT_HEADER, b"added") in fields:
        hidden.add(b"expect")
    scope["headers"] = [(name, value) for name, value in fields if name not in hidden]
