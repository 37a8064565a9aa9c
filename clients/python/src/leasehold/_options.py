"""The options of `join`, and their form in the holder's `hello`."""

import difflib
import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, TypedDict, get_type_hints

from ._errors import InvalidOption, whole_number
from ._handler import callback

Addresses = str | Sequence[str]
FilePath = str | os.PathLike[str]

DEFAULT_MAX_PREPARING = 8
MAX_SECONDS = 10**9
# The holder is not told of these.
PACKAGE_OPTIONS = ("socket", "cache_objects", "cache_bytes", "cache_idle_ms")


class Options(TypedDict, total=False):
    """Durations are in seconds. `None` selects the default. docs/holder.md and docs/library.md say more."""

    address: str | None
    name: str | None
    via: Addresses | None
    socket: FilePath | None
    service: str | None
    cluster: str | None
    zone: str | None
    weight: int | None
    shard_count: int | None
    max_preparing: int | None
    clock_allowance_ppm: int | None
    grace: float | None
    stall_timeout: float | None
    stop_drain: float | None
    prepare_timeout: float | None
    join_timeout: float | None
    call_timeout: float | None
    proxy_from_env: bool | None
    identity_file: FilePath | None
    join_token_file: FilePath | None
    tls_ca_file: FilePath | None
    tls_cert_file: FilePath | None
    tls_key_file: FilePath | None
    tls_server_name: str | None
    store: str | None
    """The database of objects: a PostgreSQL URL, or `sqlite:FILE` for the processes of one machine."""
    namespace: str | None
    """Separates the objects of clusters that share a database. By default it is the cluster's name."""
    store_timeout: float | None
    """How long a load or a commit may take: 0.1 to 3,600, by default 10."""
    cache_objects: int | None
    """The most objects in memory, by default 100,000. Objects in use always stay."""
    cache_bytes: int | None
    """The most encoded state in memory, by default 256 MiB."""
    cache_idle: float | None
    """An object that is not used for this long leaves memory, by default 300."""


_TYPES: dict[str, object] = {"managers": Addresses | None, **get_type_hints(Options)}
_DURATIONS = [name for name, kind in _TYPES.items() if kind == float | None]


def for_holder(given: Mapping[str, object], handler: object) -> dict[str, Any]:
    """Checks the options' names and types, and fills in the package's defaults. The holder checks the ranges."""
    options: dict[str, Any] = {
        "service": program_name(sys.argv[0] if sys.argv else ""),
        "max_preparing": DEFAULT_MAX_PREPARING if callback(handler, "on_prepare") else 0,
    }
    for name, value in given.items():
        if name not in _TYPES:
            hint = "".join(f"; did you mean {near}?" for near in difflib.get_close_matches(name, _TYPES, n=1))
            raise InvalidOption(f"there is no option {name}{hint}")
        if value is not None:
            options[f"{name}_ms" if name in _DURATIONS else name] = _convert(name, value)
    for one, other in (("managers", "via"), ("address", "name")):
        if not options.get(one) and not options.get(other):
            raise InvalidOption(f"give {one} or {other}")
    return options


def _convert(name: str, value: object) -> object:
    if name == "store":
        return _store_address(value)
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
        # A sidecar has another working directory.
        return os.path.abspath(value)
    if kind == Addresses | None and isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    if not isinstance(value, str):
        raise InvalidOption(f"{name} must be a string, not {value!r}")
    return value


def _store_address(value: object) -> str:
    if not isinstance(value, str):
        # The value may hold a password.
        raise InvalidOption(f"store must be a string, not {type(value).__name__}")
    # A sidecar has another working directory.
    relative = re.fullmatch(r"sqlite:([^/:].*)", value)
    return f"sqlite:{os.path.abspath(relative[1])}" if relative else value


def milliseconds(name: str, seconds: object) -> int:
    """Converts a duration for the holder."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds <= MAX_SECONDS:
        raise ValueError(f"{name} must be a number of seconds from 0 to 10^9, not {seconds!r}")
    return round(seconds * 1000)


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
