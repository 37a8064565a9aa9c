"""Keeps the pickles of public classes readable across releases.

A pickle names the module of its class. So these classes report the modules that they had in release 0.1.3, and those
module names are aliases of the real ones.
"""

import sys


def keep_released_paths(*classes: type) -> None:
    for cls in classes:
        released = f"{__package__}.{cls.__module__.rpartition('.')[2]}"
        sys.modules[released] = sys.modules[cls.__module__]
        cls.__module__ = released
