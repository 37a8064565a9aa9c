#!/usr/bin/env python3
"""Writes the pages of docs/reference that state facts of the code. `make fix` runs it, and a test runs it with --check.

Each page has a template in scripts/reference. There, `{{NAME WORD…}}` stands for what the function `FILLERS[NAME]`
returns for those words. So a number, a flag or a help text is written only in the code. BIN names the folder of the binaries.
"""

import argparse
import ast
import json
import operator
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple

from error_texts import RUST_TESTS, product_files

ROOT = Path(__file__).resolve().parents[1]
BIN = Path(os.environ.get("BIN") or Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "debug"))
PAGES = ("commands", "errors", "limits", "metrics")
WIDTH = 130
PLACEHOLDER = re.compile(r"\{\{(.*?)\}\}")
DOC_COMMENT = r"((?:^ */// .*\n)+)"


class NotInTheCode(Exception):
    """A template and the code do not fit each other."""


def read(file: str) -> str:
    return (ROOT / file).read_text()


def find_one(pattern: str, file: str) -> re.Match[str]:
    found = list(re.finditer(pattern, RUST_TESTS.sub("", read(file)), re.MULTILINE))
    if len(found) != 1:
        raise NotInTheCode(f"{file} has {len(found)} matches of {pattern}")
    return found[0]


def sentence(text: str) -> str:
    """Joins the lines of a help text or a doc comment."""
    text = " ".join(text.replace("///", "").split())
    return f"{text[0].upper()}{text[1:].removesuffix('.')}."


# Commands


def help_section(title: str, binary: str, *command: str) -> str:
    # The help shows the values of variables, so it gets none.
    shown = subprocess.run([BIN / binary, *command, "--help"], env={}, capture_output=True, text=True, check=True)
    return re.split(r"\n\n(?=\S)", shown.stdout.partition(f"\n{title}:\n")[2])[0]


def commands(binary: str, *parent: str) -> str:
    """A line for each command. Those of a command that has its own follow it."""
    lines = []
    for name, about in re.findall(r"^  (\S+) +(.*)", help_section("Commands", binary, *parent), re.MULTILINE):
        if name == "help":
            continue
        own = commands(binary, *parent, name)
        # A mere group says nothing that its commands do not.
        if not own or name == "dev":
            lines.append(f"- `{' '.join([*parent, name])}`: {sentence(about)}")
        lines += own.splitlines()
    return "\n".join(lines)


def options(binary: str, *command: str) -> dict[str, str]:
    parts = re.split(r"^ +(?:-\w, )?(--[\w-]+(?: <\S+>)?)$", help_section("Options", binary, *command), flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def flags(binary: str, *command: str) -> str:
    """The table of a command's own flags, or of those that all commands have."""
    shared = options(binary) if command else {"--help": "", "--version": ""}
    rows = []
    for flag, text in options(binary, *command).items():
        if flag in shared:
            continue
        about = re.split(r"\[(?:env|default|required|with)|Possible values", text)[0]
        notes = [it for it in re.findall(r"\[(.*?)\]", text) if not it.startswith("env: ")]
        if values := re.findall(r"^ +- (\w+):", text, re.MULTILINE):
            notes.append(" or ".join(f"`{it}`" for it in values))
        names = [flag, *re.findall(r"\[env: (\w+)", text)]
        rows.append(f"| {'<br>'.join(f'`{it}`' for it in names)} | {' '.join(map(sentence, [about, *notes]))} |")
    return "\n".join(["| Flag and variable | Meaning |", "| --- | --- |", *rows])


def exit_codes() -> str:
    variants = find_one(r"^pub enum Exit \{\n([^}]*)", "src/cli/mod.rs")[1]
    documented = (it.partition(": ") for it in re.findall(DOC_COMMENT, variants, re.MULTILINE))
    return "\n".join(f"| {code.strip('/ ')} | {sentence(about)} |" for code, _, about in documented)


# Errors

OBJECT_ERRORS = "objects/storage/src/error.rs"


def refusal(code: str) -> str:
    """The first sentence of the doc comment of a `Refusal`."""
    comment = find_one(rf"^ */// `{code}`: (.*\n(?: */// .*\n)*)", "model/src/error.rs")[1]
    return sentence(sentence(comment).partition(". ")[0])


def object_errors() -> dict[str, tuple[str, str]]:
    """The variant and the name of the HTTP status of each code."""
    arms = re.findall(r'(?:Self|CursorLoss)::(\w+)[^:\n]* => \("(\w+)", StatusCode::(\w+)\)', read(OBJECT_ERRORS))
    return {code: (variant, status) for variant, code, status in arms}


def object_error(code: str) -> str:
    """The heading, the HTTP status and the doc comment of an error of objects."""
    variant, status = object_errors()[code]
    comment = find_one(rf"{DOC_COMMENT}(?: *#\[.*\n)* *{variant}\b", OBJECT_ERRORS)[1]
    return f"### `{code}`\n\nHTTP {HTTPStatus[status].value}. {sentence(comment)}"


# Limits

OPERATORS: dict[type[ast.operator], Callable[[int, int], int]] = {
    ast.Add: operator.add,
    ast.Mult: operator.mul,
    ast.LShift: operator.lshift,
}
MILLISECONDS = {"millis": 1, "secs": 1000, "mins": 60_000, "hours": 3_600_000}


def constant(name: str, file: str = "") -> int:
    """The value of a constant in `file`, or of a row of the table to which all languages are held. Times are in ms."""
    if not file:
        return int(json.loads(read("tests/contract/constants/table.json"))[name]["value"])

    def evaluate(node: ast.expr) -> int:
        match node:
            case ast.Constant(int(number)):
                return number
            case ast.Name(other):
                return constant(other, file)
            case ast.BinOp(left, sign, right) if type(sign) in OPERATORS:
                return OPERATORS[type(sign)](evaluate(left), evaluate(right))
            case ast.Call(ast.Name(unit), [amount]) if unit in MILLISECONDS:
                return MILLISECONDS[unit] * evaluate(amount)
        raise NotInTheCode(f"{file}: {name} is no plain number")

    # A name in lower case is a field in the defaults of a struct.
    pattern = rf"\bconst {name}(?:: (?!Self)\w+)? =\s+(.*);" if name.isupper() else rf"^ +{name}: (Duration::.*),"
    return evaluate(ast.parse(find_one(pattern, file)[1].replace("Duration::from_", ""), mode="eval").body)


def count(name: str, file: str = "") -> str:
    return f"{constant(name, file):,}"


def size(name: str, file: str = "") -> str:
    value = constant(name, file)
    for unit, each in (("MiB", 1 << 20), ("KiB", 1 << 10)):
        if value % each == 0 and value > 1 << 10:
            return f"{value // each} {unit}"
    return f"{value:,} bytes"


def time(name: str, file: str = "") -> str:
    value = constant(name, file)
    for unit, each, least in (("days", 86_400_000, 2), ("h", 3_600_000, 1), ("minutes", 60_000, 2), ("s", 1000, 1)):
        if value % each == 0 and value >= least * each:
            return f"{value // each} {unit}"
    return f"{value:,} ms"


# Metrics

REGISTRATION = re.compile(
    r'\.(?P<call>register|register_with_unit|encode_descriptor)\(\s*"(?P<name>\w+)",\s*(?P<help>"[^"]*"|&?\w+),'
    r"\s*(?:Unit::Seconds,|None,)?\s*(?P<metric>[\w.:]+)"
)
# A metric is in the first section whose pattern matches its file and its name.
SECTIONS = {
    "methods": r" leasehold_objects_(method|task_run|task_wait|task_ends)",
    "objects": r" leasehold_objects_",
    "process": r"^(actors/src/(expiry|supervision)|src/log_queue)",
    "manager": r"^(actors/src/manager|src/page)/",
    "gateway": r"^(gateway|src/http)/",
    "agents": r"^agents/",
    "executor": r" leasehold_executor_",
}


class Metric(NamedTuple):
    section: str
    name: str
    about: str


def is_counter(metric: str, file: str) -> bool:
    """Follows fields, variables and type aliases from the registered expression, first in the nearest files."""
    *owners, field = re.sub(r"\.(clone|metric_type)$", "", metric).split(".")
    folder = sorted((ROOT / file).parent.rglob("*.rs"))
    for files in ([it for it in folder if it.stem in owners], [ROOT / file], folder):
        source = "".join(it.read_text() for it in files)
        words = [field]
        for word in words:
            if word.endswith(("Counter", "Gauge", "Histogram", "Times")):
                return word.endswith("Counter")
            declaration = r"struct \w+\(" if word == "0" else rf"\b{word}: |(?:let|type) (?:\([\w, ]*)?\b{word}\b"
            for declared in re.findall(f"(?:{declaration})(.*)", source):
                words += [it for it in re.findall(r"\b[A-Z]\w+", declared) if it not in words]
    raise NotInTheCode(f"{file}: found no type of the metric {metric}")


def metrics_in(file: str) -> Iterator[Metric]:
    source = RUST_TESTS.sub("", read(file))
    prefix = "".join(f"{it}_" for it in re.findall(r'\.sub_registry_with_prefix\("(\w+)"', source))
    for found in REGISTRATION.finditer(source):
        name = found["name"] if found["name"].startswith("leasehold_") else prefix + found["name"]
        name = f"leasehold_{name.removeprefix('leasehold_')}"
        if found["call"] == "register_with_unit":
            name += "_seconds"
        if is_counter(found["metric"], file):
            name += "_total"

        about = found["help"].lstrip("&")
        if not about.startswith('"'):
            about = re.findall(rf'let {about} =\s+(?:format!\()?("[^"]*")', source[: found.start()])[-1]
        about = re.sub(r"\{(\w+)(:\?)?\}", lambda it: (time if it[2] else count)(it[1], file), about)
        sections = [section for section, pattern in SECTIONS.items() if re.search(pattern, f"{file} {name}")]
        if not sections:
            raise NotInTheCode(f"SECTIONS has no place for {name}")
        yield Metric(sections[0], name, sentence(about.strip('"')))


@cache
def all_metrics() -> list[Metric]:
    files = [str(it.relative_to(ROOT)) for it in product_files(ROOT) if it.suffix == ".rs"]
    return sorted(metric for file in files for metric in metrics_in(file))


def metrics(section: str) -> str:
    return "\n".join(f"- `{it.name}`: {it.about}" for it in all_metrics() if it.section == section)


FILLERS: dict[str, Callable[..., str]] = {
    it.__name__: it for it in (commands, flags, exit_codes, refusal, object_error, count, size, time, metrics)
}


def fill(placeholder: re.Match[str]) -> str:
    name, *words = placeholder[1].split()
    return FILLERS[name](*words)


def wrap(line: str) -> str:
    """Breaks a long line between its words, but not within code or a link."""
    if line.startswith(("|", "gRPC ")):
        return line
    lines = [""]
    for word in re.findall(r" *(?:`[^`]*`|\[[^]]*\]|\S)+", line):
        if len(lines[-1] + word) > WIDTH:
            lines.append(("  " if line.startswith("- ") else "") + word.lstrip())
        else:
            lines[-1] += word
    return "\n".join(lines)


def render(page: str) -> str:
    template = f"scripts/reference/{page}.txt"
    text = PLACEHOLDER.sub(fill, read(template))
    if page == "errors" and (missing := [it for it in object_errors() if f"### `{it}`" not in text]):
        raise NotInTheCode(f"{template} lacks {', '.join(missing)}")
    return "\n".join(map(wrap, text.split("\n"))) + f"\n<!-- `make fix` generates this page from {template}. -->\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a page is out of date")
    parser.add_argument("--page", choices=PAGES, help="only this one; `commands` alone needs the binaries")
    arguments = parser.parse_args()
    for page in [arguments.page] if arguments.page else PAGES:
        path, text = ROOT / f"docs/reference/{page}.md", render(page)
        if not arguments.check:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"docs/reference/{page}.md is out of date. Edit the code or scripts/reference, and run `make fix`.")


if __name__ == "__main__":
    main()
