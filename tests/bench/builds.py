"""Times what a newcomer waits for, in fresh clones of the last commit and of a release. Prints one JSON line for each figure.

Crates are fetched before the clock starts. The exit code is 1 if a figure misses its bound.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[2]
LONGEST_S = 3 * 3600
# Of this commit against the release.
AT_MOST = {"example_s": 0.75, "install_s": 0.5, "second_test_s": 0.7}
AT_LEAST = {"installed_speed": 0.85, "lone_caller_speed": 1.0}
# A newcomer has no settings of make or of Cargo's builds, and no binaries.
UNSET = ("MAKE", "MFLAGS", "ONLY", "BIN", "LEASEHOLD_", "CARGO_PROFILE_", "CARGO_TARGET_DIR", "CARGO_INCREMENTAL")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(UNSET)}


def run(folder: Path, *command: object) -> float:
    """Returns its seconds."""
    began = time.monotonic()
    subprocess.run(list(map(str, command)), cwd=folder, env=ENVIRONMENT, stdout=sys.stderr, check=True, timeout=LONGEST_S)
    return time.monotonic() - began


def example(clone: Path) -> dict[str, float]:
    """Until `dev` prints the request to try."""
    began, command = time.monotonic(), ["timeout", str(LONGEST_S), "make", "example"]
    with subprocess.Popen(
        command, cwd=clone, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
    ) as make:
        try:
            for line in make.stdout:
                print(line, end="", file=sys.stderr)
                if "curl " in line:
                    return {"example_s": time.monotonic() - began}
        finally:
            os.killpg(make.pid, signal.SIGTERM)
            make.communicate(timeout=60)
    sys.exit("make example has ended before it served")


def install(clone: Path) -> dict[str, float]:
    """The speeds are those of the installed package and binaries on three units, against plain SQL."""
    python, packages = ROOT / "target/python/bin/python", clone.with_name("packages")
    url = f"git+{clone.as_uri()}#subdirectory=clients/python"
    seconds = run(clone.parent, python, "-m", "pip", "install", "--no-cache-dir", "--target", packages, url)
    executor = max(packages.rglob("shard-executor"), key=lambda it: it.stat().st_size)
    installed = {"BIN": str(executor.parent), "LEASEHOLD_EXECUTOR": str(executor), "PYTHONPATH": str(packages)}

    def speed(name: str) -> float:
        command = [python, ROOT / "tests/bench/objects/figures.py", name, "--language", "python"]
        figure = json.loads(subprocess.check_output(command, env=ENVIRONMENT | installed, timeout=LONGEST_S))
        return figure["value"] / figure["baseline"]

    return {
        "install_s": seconds,
        "installed_speed": speed("deployed_write_vs_sql"),
        "lone_caller_speed": speed("deployed_lone_write_vs_sql"),
    }


def second_test(clone: Path) -> dict[str, float]:
    """All that a first run would build is built before. A failed test does not cut the run short."""
    run(clone, "make", "tools", "lint", "build-tests")
    run(clone, "cargo", "build", "--locked", "--features=development", "--bins", "--example=objects-app", "--example=likes")
    return {"second_test_s": run(clone, "make", "--ignore-errors", "test")}


STEPS = {"example": example, "install": install, "test": second_test}


def measure(commit: str, steps: list[str]) -> dict[str, float]:
    with TemporaryDirectory(prefix="leasehold-") as folder:
        clone, figures = Path(folder, "clone"), {}
        clone.parent.chmod(0o755)
        run(ROOT, "git", "clone", "--quiet", ROOT, clone)
        run(clone, "git", "checkout", "--quiet", "-B", "measured", commit)
        run(clone, "cargo", "fetch", "--locked")
        for step in steps:
            figures |= STEPS[step](clone)
            print(f"{commit}: {figures}", file=sys.stderr)
        return figures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="the commit to compare with")
    parser.add_argument("steps", nargs="*", help=f"some of {', '.join(STEPS)}; default: all")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"steps: {', '.join(unknown)}; expected some of {', '.join(STEPS)}")
    steps = [it for it in STEPS if it in (options.steps or STEPS)]
    ours, released, misses = measure("HEAD", steps), measure(options.release, steps), 0
    for name, value in ours.items():
        ratio = value / released[name]
        holds = ratio <= AT_MOST[name] if name in AT_MOST else ratio >= AT_LEAST[name]
        misses += not holds
        numbers = {"value": value, "baseline": released[name], "ratio": ratio, "bound": (AT_MOST | AT_LEAST)[name]}
        print(json.dumps({"name": name, **{key: round(it, 2) for key, it in numbers.items()}, "holds": holds}))
    return int(misses > 0)


if __name__ == "__main__":
    sys.exit(main())
