#!/usr/bin/env python3
"""Fails if the product has more errors that are only text, or more matches of an error's text, than the list allows.

Errors are values: code branches on a type or a field, never on a sentence of ours. `error-texts.txt` lists the cases
that remain, by file and count. When you remove one, run `scripts/error_texts.py --write`. The list may only shrink.

The search goes by patterns, so it finds the usual forms and not all. To match another program's text, put a comment
with "Not our text" on the line or just above it.
"""

import argparse
import os
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

LIST = "scripts/error-texts.txt"
HEADING = "# The cases that remain. This list may only shrink; `scripts/error_texts.py --write` rewrites it."
STRING_ERROR = "string-error"
TEXT_MATCH = "text-match"
ADVICE = {
    STRING_ERROR: "give the error a type in place of `Result<_, String>`",
    TEXT_MATCH: "branch on a type or a field, not on our own text",
}
EXEMPTION = "Not our text"

ENDINGS = (".rs", ".py", ".ts", ".js")
SKIPPED_FOLDERS = ("tests", "test", "examples", "fuzz", "node_modules", "build", "dist")
SKIPPED_FILES = ("tests.rs", "preact-htm.js")

# A literal with two words in a row, or with a mark in brackets.
SENTENCE = r"""(?:[bfr]?(?:"[^"\n]*?(?:[a-z] [a-z]|\[[A-Z_]+\])[^"\n]*"|'[^'"\n]*?[a-z] [a-z][^'"\n]*'))"""
# An expression that usually holds the text of an error.
ERROR_TEXT = (
    r"(?:\b(?:why|message|cause|detail|complaint|advice|error)\b(?:\(\)|\"\])?"
    r"|\b(?:error|err|cause|why|it)\.to_string\(\)|\b(?:str|String|describe)\((?:error|err|cause|why)\))"
)
SEARCH = (
    r"\s*\??\.(?:contains|includes|indexOf|find|match|starts_?[wW]ith|ends_?[wW]ith"
    r"|strip_prefix|strip_suffix|removeprefix|removesuffix|r?split_once|r?partition)\("
)
SENTENCE_CONSTANT = re.compile(rf"\b([A-Z][A-Z_]+)(?:: &(?:'static )?str)? =\s*{SENTENCE}")
PUBLIC_SENTENCE_CONSTANT = re.compile(f"pub const {SENTENCE_CONSTANT.pattern}")
RUST_TESTS = re.compile(r"^#\[cfg\(test\)\]\n(?:#\[.*\n)*(?:pub\S* )?mod \w+ \{\n.*?^\}", re.MULTILINE | re.DOTALL)
COMMENT_OR_ASSERTION = re.compile(r"^[ \t]*(?://|/\*|\* |# |assert\w*!).*", re.MULTILINE)
DOCSTRING = re.compile(r'""".*?"""', re.DOTALL)

Counts = Counter[tuple[str, str]]


def product_files(root: Path) -> Iterator[Path]:
    for folder, folders, names in os.walk(root):
        folders[:] = [it for it in folders if it not in SKIPPED_FOLDERS and not it.startswith((".", "target"))]
        if "src" not in Path(folder).relative_to(root).parts:
            continue
        for name in names:
            if name.endswith(ENDINGS) and not name.endswith(SKIPPED_FILES):
                yield Path(folder, name)


def package_of(file: Path) -> str:
    """The folder whose `src` has the file."""
    return "/".join(file.parts[: file.parts.index("src")])


def code_of(path: Path) -> str:
    """The file without its comments, tests and exempt lines. Each line keeps its number."""
    lines = path.read_text(encoding="utf-8").split("\n")
    exempt = {number + step for number, line in enumerate(lines) if EXEMPTION in line for step in (0, 1)}
    text = "\n".join("" if number in exempt else line for number, line in enumerate(lines))

    for pattern in (RUST_TESTS, DOCSTRING if path.suffix == ".py" else None, COMMENT_OR_ASSERTION):
        if pattern is not None:
            text = pattern.sub(lambda found: "\n" * found[0].count("\n"), text)
    return text


def string_errors(code: str) -> Iterator[int]:
    """The position of each `Result<_, String>`."""
    for found in re.finditer(r"\bResult(?:::)?<", code):
        depth = 1
        end = found.end()
        while depth > 0 and end < len(code):
            is_arrow = code[end - 1 : end + 1] == "->"
            if not is_arrow:
                depth += {"<": 1, ">": -1}.get(code[end], 0)
            end += 1
        if re.search(r",\s*String,?\s*>$", code[found.end() : end]):
            yield found.start()


def text_matches(code: str, constants: set[str], ending: str) -> Iterator[int]:
    """The position of each search in an error's text, and of each comparison with a sentence."""
    sentence = "|".join([SENTENCE, *(rf"\b{name}\b" for name in sorted(constants))])
    patterns = [
        ERROR_TEXT + SEARCH,
        rf"{SEARCH}\s*&?(?:format!\()?(?:{sentence})",
        rf"{ERROR_TEXT} [=!]==? (?:{sentence})",
        rf'{ERROR_TEXT}\.split\(": "',
        rf"^[ \t]*{SENTENCE} =>",
        rf"\.(?:test|exec|search|match|fullmatch)\((?:.*, )?[\w.]*(?:{ERROR_TEXT}|\bwhat)\)",
        rf"{ERROR_TEXT}\.replace\((?:/|[A-Z_]+,)",
    ]
    # In TypeScript, a comparison with a few words is usually one with a member of a union type.
    if ending != ".ts":
        patterns.append(rf"[=!]= (?:{sentence})")
        patterns.append(rf"(?:{sentence}) [=!]=")
    if ending == ".py":
        patterns.append(rf"(?:{sentence}) (?:not )?in [\w(]")
        patterns.append(r"\" (?:not )?in (?:str\(\w+\)|\w+\.message\b|why\b)")

    for pattern in patterns:
        for found in re.finditer(pattern, code, re.MULTILINE):
            yield found.end()


def find_cases(root: Path) -> dict[tuple[str, str], list[int]]:
    """The numbers of the lines that break each rule, by rule and file."""
    sources = {path: code_of(path) for path in product_files(root)}
    constants: defaultdict[str, set[str]] = defaultdict(set)
    for path, code in sources.items():
        constants[package_of(path.relative_to(root))].update(SENTENCE_CONSTANT.findall(code))
    public = {name for code in sources.values() for name in PUBLIC_SENTENCE_CONSTANT.findall(code)}

    cases = {}
    for path, code in sources.items():
        names = set(re.findall(r"\b[A-Z][A-Z_]+\b", code))
        known = constants[package_of(path.relative_to(root))]
        used = names & (known | public if path.suffix == ".rs" else known)
        positions = {TEXT_MATCH: list(text_matches(code, used, path.suffix))}
        if path.suffix == ".rs":
            positions[STRING_ERROR] = list(string_errors(code))

        for rule, found in positions.items():
            if found:
                lines = {code.count("\n", 0, position) + 1 for position in found}
                cases[rule, path.relative_to(root).as_posix()] = sorted(lines)
    return cases


def read_list(path: Path) -> Counts:
    rows = [line.split() for line in path.read_text(encoding="utf-8").splitlines() if not line.startswith("#")]
    return Counter({(rule, file): int(count) for rule, file, count in rows})


def check(root: Path) -> list[str]:
    """A complaint for each file whose cases differ from the list."""
    cases = find_cases(root)
    listed = read_list(root / LIST)

    complaints = []
    for rule, file in sorted({*cases, *listed}):
        lines = cases.get((rule, file), [])
        allowed = listed[rule, file]
        if len(lines) > allowed:
            complaints.append(f"{file}: {ADVICE[rule]} ({allowed} allowed, found in the lines {lines})")
        elif len(lines) < allowed:
            complaints.append(f"{file}: it has fewer cases of {rule} now; run `scripts/error_texts.py --write`")
    return complaints


def write(root: Path) -> list[str]:
    """Rewrites the list, or complains if it would grow. A case may move to another file."""
    found = Counter({name: len(lines) for name, lines in find_cases(root).items()})
    path = root / LIST

    if path.exists():
        listed = read_list(path)
        grown = [rule for rule in ADVICE if total(found, rule) > total(listed, rule)]
        if grown:
            return [f"{LIST} may only shrink: {ADVICE[rule]}" for rule in grown]

    rows = [f"{rule} {file} {count}" for (rule, file), count in sorted(found.items())]
    path.write_text("\n".join([HEADING, *rows, ""]), encoding="utf-8")
    return []


def total(counts: Counts, rule: str) -> int:
    return sum(count for (of, _), count in counts.items() if of == rule)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="rewrite the list")
    parser.add_argument("--root", type=Path, default=Path(__file__).resolve().parents[1], help="the tree to search")
    arguments = parser.parse_args()

    complaints = write(arguments.root) if arguments.write else check(arguments.root)
    for complaint in complaints:
        print(complaint, file=sys.stderr)
    return 1 if complaints else 0


if __name__ == "__main__":
    sys.exit(main())
