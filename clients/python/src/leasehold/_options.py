"""The options of `join` and `connect`, and their form in the holder's `hello`.

The service's own arguments come first. Next come the options from the unit, which is the `shard-manager up` or `dev`
that has started the process. Any other option has its default. The annotations of `Options` decide how each value is
checked and converted. For example, a `float` is a duration in seconds, which the holder gets in milliseconds under the
name with `_ms`.
"""

import difflib
import json
import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, TypedDict, get_type_hints

from ._core.errors import InvalidOption, milliseconds, whole_number
from ._handler import callback
from ._objects.values.rules import check_strict

Addresses = str | Sequence[str]
FilePath = str | os.PathLike[str]

DEFAULT_MAX_PREPARING = 8
# Only the package uses these options, so they are not sent to the holder.
PACKAGE_OPTIONS = ("socket", "strict", "cache_objects", "cache_bytes", "cache_idle_ms")
# `shard-manager up` and `dev` set this variable to a JSON object of options, in the holder's form.
JOIN_VARIABLE = "LEASEHOLD_JOIN"
NO_CLUSTER = (
    "give managers or via, or start this program by `shard-manager up -- COMMAND` or `shard-manager dev -- COMMAND`"
)


class Options(TypedDict, total=False):
    """The keyword arguments of `join`. Durations are in seconds. `None` selects the default.

    Without `managers` and `via`, the options that `shard-manager up` or `dev` passes to the process override the
    defaults below.
    """

    address: str | None
    """The `host:port` at which gateways and callers reach this process.

    Your own server must listen there. A process without callers sets only `name`.
    """
    name: str | None
    """Identifies this process in the cluster, also across restarts.

    It has 1 to 128 letters, digits, `.`, `_` or `-`. A new process replaces an existing member that has the same name.
    Default: from the address, as in `10.0.0.7-8080`.

    On one machine, a new process first waits for the earlier one to leave, if both have the same `identity_file`, or
    the same `address` and `managers`. On Linux, it also waits if the earlier one has the same name and holds its port
    without `SO_REUSEPORT`.
    """
    via: Addresses | None
    """The tunnel ports of gateways that lead to the managers, as `host:port`.

    Default: the managers are dialled directly.
    """
    socket: FilePath | None
    """The Unix socket of a holder that runs as a sidecar. Default: the package starts its own holder."""
    service: str | None
    """The service that this executor belongs to.

    A manager refuses the executor if its `cluster.service` names a different service. `shard-manager up` refuses it if
    a different service is recorded under the same `--name`. Default: the name of the main script. Without this option,
    `up` recognises the service by its kinds, if it has any.
    """
    cluster: str | None
    """The managers' `cluster.name`. Managers with a different name refuse this process. Default: `leasehold`."""
    zone: str | None
    """This process's failure domain. It does not affect placement. Default: none."""
    weight: int | None
    """This process's share of the shards relative to the others', 1 to 1,000. Default: 100."""
    shard_count: int | None
    """Refuses to join a cluster with another count. Set it if you store data by shard. Default: any count."""
    max_preparing: int | None
    """How many shards are prepared at a time, 0 to 1,024. Default: 8 if the handler has `on_prepare`, else 0."""
    clock_allowance_ppm: int | None
    """How much slower than the manager's this machine's clock may run, in parts per million.

    The lease is shortened by that much. At most 100,000. Default: 1,000.
    """
    grace: float | None
    """How long a hand-over waits for calls, tasks and `on_revoked` together.

    After that the shard is lost without its flush. If a request under `ShardMiddleware` is still running in the last
    quarter of the grace, `on_revoked` gets extra time: a quarter of the grace, up to 15 s. The grace may be at most an
    hour. Default: 10.
    """
    stall_timeout: float | None
    """How long the event loop may be blocked before the shards go to others, 0.1 to 3,600.

    They go sooner if the lease is shorter. Default: 10.
    """
    stop_drain: float | None
    """How long a stopping process keeps serving while its shards move.

    It then hands over the rest at once. At most an hour. Default: 10, or under pm2 a quarter of its kill timeout if
    that is less.
    """
    prepare_timeout: float | None
    """How long `on_prepare` may take.

    If it takes longer, a move that balances load is tried again later with twice the timeout. A move that drains an
    executor goes ahead without the preparation. The timeout may be at most an hour. Default: 60.
    """
    join_timeout: float | None
    """How long joining waits for a manager, the store, or an earlier process that is leaving.

    At most an hour. Default: 60.
    """
    call_timeout: float | None
    """How long one call to a manager may take.

    A renewal gets at least a sixth of the lease. At most an hour. Default: 1.
    """
    proxy_from_env: bool | None
    """Dials the gateways in `via` through `HTTPS_PROXY`, except those in `NO_PROXY`. Default: `False`."""
    identity_file: FilePath | None
    """A file through which a restarted process frees its earlier shards without waiting for the old lease to expire.

    Use a local disk, and one file for each member. Default: in a temporary folder, or beside a sidecar's socket.

    The default folder, `$TMPDIR/leasehold-UID-HASH.N`, is removed at an orderly stop, or by a later start once it has
    been unused for an hour. If only the holder was killed, a new process waits for the old one to end, for up to the
    old one's `stall_timeout`. With the default file, it waits at most 15 s, or half of `join_timeout`.
    """
    join_token_file: FilePath | None
    """A file whose first line is the cluster's join token. It is read again when it changes. Default: no token."""
    tls_ca_file: FilePath | None
    """Reaches the managers over TLS, trusting the authorities in this PEM file.

    It does not secure your own server. Default: no TLS.
    """
    tls_cert_file: FilePath | None
    """This process's certificate in PEM, for mutual TLS.

    It needs `tls_key_file` and `tls_ca_file`. All three are read again when they change. Default: no certificate.
    """
    tls_key_file: FilePath | None
    """The private key of `tls_cert_file`, in PEM."""
    tls_server_name: str | None
    """The name that the managers' certificates must have. Default: the host that is dialled."""
    store: str | None
    """The database of objects: a PostgreSQL URL, or `sqlite:FILE` for the processes of one machine."""
    namespace: str | None
    """Separates the objects of clusters that share a database. By default it is the cluster's name."""
    store_timeout: float | None
    """How long a load or a commit may take: 0.1 to 3,600, by default 10."""
    calls_over_https: bool | None
    """Whether executors serve HTTPS at their addresses. Calls of methods then use the TLS options. Default: `False`."""
    strict: bool | None
    """Can only be `True`. A write that would lose data fails."""
    strict_idempotency: bool | None
    """Can only be `True`. A call that reuses an idempotency key with other arguments is refused."""
    hold_keys: bool | None
    """Refuses a key's method, blocks or live instance for a while once that has stopped two processes.

    Default: `True`, but `shard-manager dev` holds nothing.
    """
    cache_objects: int | None
    """The most objects in memory, by default 100,000. Objects in use always stay."""
    cache_bytes: int | None
    """The most encoded state in memory, by default 256 MiB."""
    cache_idle: float | None
    """An object that is not used for this long leaves memory, by default 300."""


class WorkerOptions(TypedDict, total=False):
    """The keyword arguments of `connect`. All but `secret_file` mean what they do in `Options`."""

    store: str | None
    """The database of the objects, from which the worker reads only the namespace's secret."""
    secret_file: FilePath | None
    """In place of `store`: a file with what `shard-manager objects secret` prints."""
    namespace: str | None
    """The namespace whose secret it reads from `store`. Default: the cluster's name."""
    cluster: str | None
    """The cluster's name, by default `leasehold`."""
    via: Addresses | None
    """The tunnel ports of gateways, through which it reaches the managers."""
    proxy_from_env: bool | None
    """Whether it dials gateways through `HTTPS_PROXY`."""
    join_token_file: FilePath | None
    """A file with the cluster's join token."""
    tls_ca_file: FilePath | None
    """The certificate authority."""
    tls_cert_file: FilePath | None
    """Its own certificate."""
    tls_key_file: FilePath | None
    """The key of that certificate."""
    tls_server_name: str | None
    """The name in the managers' certificates, if it is not the one dialled."""
    calls_over_https: bool | None
    """Whether executors serve HTTPS at their addresses. Default: `False`."""
    strict: bool | None
    """Can only be `True`. An argument is refused if its type would change it."""


_EXECUTOR_TYPES = {"managers": Addresses | None, **get_type_hints(Options)}
_WORKER_TYPES = {"managers": Addresses | None, **get_type_hints(WorkerOptions)}
_TYPES: dict[str, object] = _EXECUTOR_TYPES | _WORKER_TYPES
_DURATIONS = [name for name, kind in _TYPES.items() if kind == float | None]


def for_holder(given: Mapping[str, object], handler: object) -> dict[str, Any]:
    """Checks the options' names and types, and fills in the package's defaults. The holder checks the ranges."""
    checked = _checked(given, _EXECUTOR_TYPES)

    if checked.keys().isdisjoint(("managers", "via", "address", "name")) and not os.environ.get(JOIN_VARIABLE):
        # No cluster is known, as when a test imports a program that is meant for `up`. The program may still declare
        # objects, and only joining fails.
        return {"name": "test", "store": "", **checked}

    inherited = _inherited(checked)
    defaults = {
        # Under a unit, the script's name is sent as `program` and not as `service`. Two services may both be called
        # `main.py`, so the unit must know that the user did not choose this name.
        "program" if "unit" in inherited else "service": program_name(sys.argv[0] if sys.argv else ""),
        "max_preparing": DEFAULT_MAX_PREPARING if callback(handler, "on_prepare") else 0,
    }
    options = defaults | inherited | checked
    if "store" in options:
        options["strict_idempotency"] = True  # A holder of 0.1.7 is strict only if it is told.
    return _complete(options, ("address", "name"))


def for_worker(given: Mapping[str, object]) -> dict[str, Any]:
    """Like `for_holder`, for the options of a worker."""
    checked = _checked(given, _WORKER_TYPES)
    known = {*_WORKER_TYPES, "calls_ca_file", "calls_server_name", "protection_file"}  # Only a unit sets these.
    inherited = {name: value for name, value in _inherited(checked).items() if name in known}
    if "secret_file" in checked:
        inherited.pop("store", None)
    return _complete(inherited | checked, ("store", "secret_file"))


def _inherited(checked: Mapping[str, object]) -> dict[str, Any]:
    """The options from `up` or `dev`. A process that names its own cluster takes none."""
    if "managers" in checked or "via" in checked:
        return {}
    if not (text := os.environ.get(JOIN_VARIABLE)):
        raise InvalidOption(NO_CLUSTER)

    # The text may hold a password, so no error quotes it or has it as its context.
    try:
        options = json.loads(text)
    except ValueError:
        options = None
    if not isinstance(options, dict):
        raise InvalidOption(f"{JOIN_VARIABLE} must be a JSON object; `shard-manager up` and `dev` set it")

    options = {name: value for name, value in options.items() if value is not None}
    for name in (f"{duration}_ms" for duration in _DURATIONS):
        if type(options.get(name, 0)) is not int:
            raise InvalidOption(f"{name} in {JOIN_VARIABLE} must be a whole number")
    return options


def _checked(given: Mapping[str, object], known: Mapping[str, object]) -> dict[str, Any]:
    """Checks the names and types of the `given` options, and returns them in the holder's form."""
    options = {}
    for name, value in given.items():
        if name not in known:
            hint = "".join(f"; did you mean {near}?" for near in difflib.get_close_matches(name, known, n=1))
            raise InvalidOption(f"there is no option {name}{hint}")
        if value is not None:
            holders_name = f"{name}_ms" if name in _DURATIONS else name
            options[holders_name] = _convert(name, value)
    return options


def _complete(options: dict[str, Any], needed: tuple[str, str]) -> dict[str, Any]:
    """Returns `options`, or raises unless they have `managers` or `via`, and one of the two `needed`."""
    for one, other in (("managers", "via"), needed):
        if not options.get(one) and not options.get(other):
            raise InvalidOption(f"give {one} or {other}")
    return options


def _convert(name: str, value: object) -> object:
    if name == "store":
        return _store_address(value)

    if name in ("strict", "strict_idempotency"):
        check_strict(**{name: value})

    kind = _TYPES[name]
    try:
        if name in _DURATIONS:
            return milliseconds(name, value)
        if kind == int | None:
            return whole_number(name, value)
    except ValueError as error:
        raise InvalidOption(str(error)) from None

    if kind == bool | None:
        if isinstance(value, bool):
            return value
        raise InvalidOption(f"{name} must be True or False, not {value!r}")
    if kind == FilePath | None and isinstance(value, str | os.PathLike):
        # The path is made absolute, because a sidecar has another working directory.
        return os.path.abspath(value)
    if kind == Addresses | None and isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    if not isinstance(value, str):
        raise InvalidOption(f"{name} must be a string, not {value!r}")
    return value


def _store_address(value: object) -> str:
    if not isinstance(value, str):
        # The error names only the type, because the value may hold a password.
        raise InvalidOption(f"store must be a string, not {type(value).__name__}")

    # A relative SQLite path is made absolute, because a sidecar has another working directory.
    relative = re.fullmatch(r"sqlite:(?://)?([^/:].*)", value)
    return f"sqlite:{os.path.abspath(relative[1])}" if relative else value


def in_our_names(message: str) -> str:
    """Rewrites a message of the holder, so that it names options as `join` does."""
    message = re.sub(r"\btls\.(?=(ca|cert|key)_file|server_name)", "tls_", message)
    message = message.replace("cluster.join_token_file", "join_token_file")
    return re.sub(rf"\b({'|'.join(_DURATIONS)})_ms\b", r"\1", message)


def program_name(started_as: str) -> str:
    """The program's file name, with `_` for each character that a service's name cannot have."""
    path = Path(started_as)
    name = path.parent.name if path.name == "__main__.py" else path.name
    return re.sub(r"[^A-Za-z0-9.-]", "_", name)[:128] or "python"
