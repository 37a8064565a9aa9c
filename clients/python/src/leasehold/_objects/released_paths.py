"""A pickle names the module of its class. So public classes keep the module names of 0.1.3, wherever they are."""

import sys


def keep_released_paths(*classes: type) -> None:
    for cls in classes:
        released = f"{__package__}.{cls.__module__.rpartition('.')[2]}"
        sys.modules[released] = sys.modules[cls.__module__]
        cls.__module__ = released
