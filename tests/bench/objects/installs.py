"""Compares two installs of the Python package, each on three units, in alternating rounds. Prints their calls a second.

../builds.py makes the installs, and has the bounds.
"""

import argparse
import contextlib
import json
from pathlib import Path

from bench import KEYS
from deployed import CONNECTIONS_EACH, UNITS, Measured, compare_costs, set_up

# The units that are called, and the connections to each.
LOADS = {"installed_speed": (UNITS, CONNECTIONS_EACH), "lone_caller_speed": (1, 1)}
# The two may be close, so the rounds are more and longer than usual.
SCALE = 2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("venvs", nargs=2, type=Path, help="virtual environments, the baseline last")
    venvs, figures = parser.parse_args().venvs, {}
    with contextlib.ExitStack() as stack:
        benches = [stack.enter_context(set_up("python", SCALE, venv=it.resolve())) for it in venvs]
        for name, (units, connections) in LOADS.items():
            sides = [
                Measured(bench, venv.stem, [it.public for it in bench.world.running()[:units]], "/any/k{}/add", KEYS, connections)
                for venv, bench in zip(venvs, benches, strict=True)
            ]
            figures[name] = compare_costs(benches[0], *(it.warm_up() for it in sides))
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
