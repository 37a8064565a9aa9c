"""Compiles each usual mistake with the attribute `object`, and one program without any.

A file in cases/ has one line that ends with `// error: CURE`. The compiler's first error must be at that line, and say
CURE. No error may point outside the file. healthy.rs must pass clippy's pedantic lints, and lack no documentation. It
must also compile in a package that has renamed the dependency.

Each file is compiled against the libraries that the workspace's tests use, so nothing is built for it.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).resolve().parent
MARK = "// error: "
CRATES = ("leasehold_objects", "serde", "thiserror")
BUILD_WITHIN_S = 3600
COMPILE_WITHIN_S = 300
RENAMING_MANIFEST = """
package = { name = "renaming" }
lib = { path = "lib.rs" }
dependencies = { objects = { package = "leasehold-objects", version = "*" } }
"""


def libraries() -> list[str]:
    """The compiler's options that name the crates, as Cargo has built them."""
    cargo = shlex.split(os.environ.get("CARGO", "cargo"))
    command = [*cargo, "test", "--locked", "--workspace", "--tests", "--no-run", "--message-format=json"]
    built = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=BUILD_WITHIN_S)

    found: dict[str, list[Path]] = {name: [] for name in CRATES}
    for line in built.stdout.splitlines():
        message = json.loads(line)
        if message["reason"] == "compiler-artifact" and message["target"]["name"] in found:
            found[message["target"]["name"]] += [Path(it) for it in message["filenames"] if it.endswith(".rlib")]

    [objects] = found["leasehold_objects"]
    options = ["-L", f"dependency={objects.parent}", "--extern", f"leasehold_objects={objects}"]
    for name in CRATES[1:]:
        # A crate may be built twice, such as once for build scripts. A library's metadata names the one that it uses.
        metadata = objects.with_suffix(".rmeta").read_bytes()
        [used] = [it for it in found[name] if it.stem.rpartition("-")[2].encode() in metadata]
        options += ["--extern", f"{name}={used}"]
    return options


def errors_of(compiler: list[str], source: Path, variables: dict[str, str] | None = None) -> list[dict[str, Any]]:
    with tempfile.TemporaryDirectory() as output:
        options = ["--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=json", "--out-dir", output]
        command = [*compiler, *options, str(source)]
        env = os.environ | (variables or {})
        ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=COMPILE_WITHIN_S, env=env)

    messages = [json.loads(line) for line in ended.stderr.splitlines()]
    errors = [it for it in messages if it["level"] == "error" and it["spans"]]
    if ended.returncode != 0 and not errors:
        sys.exit(f"{source}: the compiler has failed:\n{ended.stderr}")
    return errors


def errors_when_renamed(crates: list[str]) -> list[dict[str, Any]]:
    """Compiles healthy.rs in a package that calls the library `objects`."""
    with tempfile.TemporaryDirectory() as package:
        Path(package, "Cargo.toml").write_text(RENAMING_MANIFEST)
        source = Path(package, "lib.rs")
        source.write_text((FOLDER / "healthy.rs").read_text().replace("leasehold_objects::", "objects::"))
        renamed = [it.replace("leasehold_objects=", "objects=") for it in crates]
        return errors_of(["rustc", *renamed], source, {"CARGO": "cargo", "CARGO_MANIFEST_DIR": package})


def place_of(error: dict[str, Any]) -> tuple[str, int]:
    span = next(it for it in error["spans"] if it["is_primary"])
    # The compiler shows an error in one of the standard library's macros at that macro's call.
    while span["file_name"].startswith("/rustc/") and span["expansion"]:
        span = span["expansion"]["span"]
    return span["file_name"], span["line_start"]


def fault_of(source: Path, errors: list[dict[str, Any]]) -> str | None:
    lines = source.read_text().splitlines()
    [(number, cure)] = [(number, line.split(MARK)[1]) for number, line in enumerate(lines, 1) if MARK in line]
    if not errors:
        return "it compiles"

    first = errors[0]
    said = "\n".join(it["message"] for it in [first, *first["children"]])
    if place_of(first) != (str(source), number):
        return f"the first error is not at line {number}"
    if cure not in said:
        return f"the first error does not say: {cure}"
    if any(place_of(it)[0] != str(source) for it in errors):
        return "an error points outside the file"
    return None


def main() -> None:
    crates = libraries()
    failed = 0
    cases = sorted((FOLDER / "cases").glob("*.rs"))
    for source in cases:
        errors = errors_of(["rustc", *crates], source)
        fault = fault_of(source, errors)
        print(f"{source.stem}: {fault or 'ok'}; errors: {len(errors)}")
        if fault:
            failed += 1
            print(*(it["rendered"] for it in errors), sep="")

    lints = ["-Dwarnings", "-Dmissing_docs", "-Dclippy::pedantic"]
    complaints = errors_of(["clippy-driver", *crates, *lints], FOLDER / "healthy.rs")
    complaints += errors_when_renamed(crates)
    print(*(it["rendered"] for it in complaints), f"healthy: errors: {len(complaints)}", sep="")
    sys.exit(1 if failed or complaints or not cases else 0)


if __name__ == "__main__":
    main()
