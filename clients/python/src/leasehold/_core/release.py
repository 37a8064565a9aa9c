"""Refuses a holder that is too old for this package. Such a holder would silently ignore lines that it does not know."""

from collections.abc import Iterable
from importlib import metadata

from .channel import Message
from .errors import LeaseholdError


def check_release(greeting: Message) -> None:
    """Raises unless `greeting` is the `hello` of a holder of 0.1.7 or later."""
    # 0.1.7 does not name its release. It is the first with the feature `figures`.
    if "release" in greeting or "figures" in greeting.get("features", ()):
        return

    why = f"the holder is of release 0.1.6 or earlier, and {_this_package()} needs 0.1.7 or later"
    raise LeaseholdError("UNSUPPORTED_VERSION", f"{why}; upgrade shard-executor")


def check_features(offered: Iterable[str], needed: set[str]) -> None:
    """Raises unless the features that a holder's `hello` has `offered` include the `needed` ones."""
    if missing := needed.difference(offered):
        why = f"the holder lacks the feature {min(missing)}, which a kind uses"
        raise LeaseholdError("UNSUPPORTED_VERSION", f"{why}; upgrade shard-executor")


def installed_release() -> str | None:
    """This package's release. `None` if it is imported from its sources, or from a frozen application."""
    try:
        return metadata.version("leasehold")
    except metadata.PackageNotFoundError:
        return None


def _this_package() -> str:
    release = installed_release()
    return "this package" if release is None else f"leasehold {release}"
