"""Writes the lists of the public API, or checks that they are up to date. See docs/internals/releasing.md."""

import argparse
import difflib
import fcntl
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import api_python
import api_rust
import api_typescript
from api_rustdoc import Crates
from api_tools import ROOT, CheckError

LISTS = ROOT / "api"
WORK = ROOT / "target/api"
SETTINGS = tomllib.loads((LISTS / "roots.toml").read_text())["rust"]
MAX_DIFF_LINES = 40


def lists() -> dict[Path, str]:
    """The text that each list should have."""
    crates = Crates(api_rust.document(ROOT, WORK / "build", SETTINGS["features"]))
    rust = api_rust.listing(crates, SETTINGS)
    python = api_python.listing(ROOT / "clients/python/src")
    typescript = api_typescript.listing(ROOT / "clients/typescript", WORK / "typescript")

    head = "Written by `make api`. See docs/internals/releasing.md.\n\n"
    return {
        LISTS / "rust.txt": f"// {head}{rust}",
        LISTS / "python.txt": f"# {head}{python}",
        LISTS / "typescript.md": head + typescript,
    }


def outdated(wanted: dict[Path, str]) -> Iterator[str]:
    for file, text in wanted.items():
        kept = file.read_text() if file.exists() else ""
        if kept != text:
            diff = list(difflib.unified_diff(kept.splitlines(), text.splitlines(), n=0, lineterm=""))[2:]
            shown = "".join(f"\n    {line}" for line in diff[:MAX_DIFF_LINES])
            yield f"api/{file.name} is out of date. Run `make api`, read the diff, and commit it.{shown}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["write", "test"])
    arguments = parser.parse_args()

    WORK.mkdir(parents=True, exist_ok=True)
    with (WORK / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CheckError(f"Another run is using {WORK}.") from None
        wanted = lists()

    if arguments.command == "write":
        for file, text in wanted.items():
            file.write_text(text)
    elif problems := list(outdated(wanted)):
        sys.exit("\n".join(problems))
    print("The lists in api/ are up to date.")


if __name__ == "__main__":
    try:
        main()
    except CheckError as failure:
        sys.exit(str(failure))
