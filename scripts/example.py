"""Runs the README's service by `shard-manager dev`, until Ctrl-C. Usage: example.py BINARIES FOLDER."""

import os
import shlex
import sys
from pathlib import Path

README = Path(__file__).resolve().parents[1] / "README.md"


def first_block(language: str) -> str:
    return README.read_text().partition(f"```{language}\n")[2].partition("```")[0]


def main(binaries: Path, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    program, tables = folder / "visits.py", folder / "tables.sql"
    program.write_text(first_block("python"))
    tables.write_text(first_block("sql"))
    command = [str(binaries / "shard-manager"), "dev", "--copies", "2", "--key", "path:/{key}", "--keep", str(folder)]
    command += ["--ddl", str(tables), "--", os.path.relpath(sys.executable), str(program)]
    print(shlex.join(command), flush=True)
    os.execv(command[0], command)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
