"""Reads cargo-about's report, and finds each crate's licence files and copyright lines in its source."""

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

# Folders and files that no binary is built from, in any crate and in some.
NEVER_BUILT = ("tests", "benches", "examples", "fuzz")
NOT_BUILT = {
    "libmimalloc-sys": ("c_src/mimalloc/v2",),
    "libsqlite3-sys": ("sqlcipher",),
    # Zstandard offers BSD-3-Clause or GPL-2.0, and COPYING is the latter.
    "zstd-sys": ("zstd/COPYING", "zstd/contrib", "zstd/lib/dictBuilder", "zstd/lib/legacy"),
}
# Crates that were packed without their licence file, and a crate of the same repository that has it.
LICENCE_FROM = {
    "asn1-rs-impl": "asn1-rs",
    "sqlx-core": "sqlx",
    "sqlx-postgres": "sqlx",
    "sqlx-sqlite": "sqlx",
    "tonic-prost": "tonic",
}
# Crates that offer a choice of licences, and were packed with the text of only this one.
ONLY_TEXT = {"object_store": "Apache-2.0", "wide": "Zlib"}
# The share of a licence's standard wording that a crate's files must have. Names and appendices differ.
MIN_WORDING = 0.7

NOTICE_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)", re.IGNORECASE)
# The word by which a file such as LICENSE-APACHE names one licence of a choice.
CHOICES = {
    "0bsd": "0BSD",
    "apache": "Apache-2.0",
    "boost": "BSL-1.0",
    "isc": "ISC",
    "mit": "MIT",
    "unlicense": "Unlicense",
    "zlib": "Zlib",
}
CODE = (".rs", ".c", ".h", ".S", ".inl", ".proto")
COPYRIGHT = re.compile(r"(?im)^[ \t/*!#;@]*((?:Portions )?Copyright\b(?= \(c\)| ©|:? \d).*?)[ \t*/`]*$")
# Single source files under a BSD licence, which asks that binaries come with its text.
BSD_HEADER = re.compile(r"Redistribution and use in source and binary forms.{,2000}?SUCH\W+DAMAGE\.", re.DOTALL)


@dataclass(frozen=True)
class Crate:
    name: str
    version: str
    repository: str
    authors: list[str]
    licences: list[str]
    """The SPDX names of those that Leasehold uses."""
    copyrights: list[str]
    """The copyright lines of its code."""
    texts: dict[str, str]
    """Its licence and notice files, by path."""


def read_crates(report_file: Path) -> list[Crate]:
    """The crates of the report, without those of the workspace."""
    report = json.loads(report_file.read_bytes())
    standard_texts = {licence["id"]: licence["text"] for licence in report["licenses"]}
    chosen: dict[str, set[str]] = {}
    for licence in report["licenses"]:
        for user in licence["used_by"]:
            chosen.setdefault(user["crate"]["id"], set()).add(licence["id"])
    packages = [crate["package"] for crate in report["crates"] if crate["package"]["source"]]
    by_name = {package["name"]: package for package in packages}
    crates = []
    for package in packages:
        name = package["name"]
        licensor = by_name[LICENCE_FROM[name]] if name in LICENCE_FROM else package
        crate = read_crate(package, licensor, {ONLY_TEXT[name]} if name in ONLY_TEXT else chosen[package["id"]])
        require_texts(crate, standard_texts)
        crates.append(crate)
    return sorted(crates, key=lambda crate: (crate.name, crate.version))


def require_texts(crate: Crate, standard_texts: dict[str, str]) -> None:
    """A licence file may be missing, or hold only the path of another file."""
    found = word_pairs(" ".join(crate.texts.values()))
    for licence in crate.licences:
        wanted = word_pairs(standard_texts[licence])
        if len(wanted & found) < MIN_WORDING * len(wanted):
            advice = f"add it to LICENCE_FROM or ONLY_TEXT in {__file__}"
            sys.exit(f"{crate.name} {crate.version} has no file with the text of {licence}: {advice}")


def word_pairs(text: str) -> set[tuple[str, str]]:
    return set(pairwise(re.findall(r"\w+", text.lower())))


def read_crate(package: dict[str, Any], licensor: dict[str, Any], licences: set[str]) -> Crate:
    """`licensor` is the package that has the licence files."""
    texts = {path: read(file) for path, file in built_files(licensor) if is_notice(Path(path), licences)}
    code = {path: read(file) for path, file in built_files(package) if file.suffix in CODE}
    for path, text in code.items():
        if header := BSD_HEADER.search(text):
            texts[path] = re.sub(r"(?m)^ *(\*|//) ?", "", header[0])
    return Crate(
        name=package["name"],
        version=package["version"],
        repository=package["repository"] or "",
        authors=[re.sub(r"\s*<.*", "", author) for author in package["authors"]],
        licences=sorted(licences),
        copyrights=sorted({" ".join(line.split()) for text in code.values() for line in COPYRIGHT.findall(text)}),
        texts=texts,
    )


def built_files(package: dict[str, Any]) -> Iterator[tuple[str, Path]]:
    """The package's files, each with its path in the package."""
    root = Path(package["manifest_path"]).parent
    left_out = (*NEVER_BUILT, *NOT_BUILT.get(package["name"], ()))
    for file in sorted(root.rglob("*")):
        path = file.relative_to(root)
        if file.is_file() and not any(path.is_relative_to(it) for it in left_out):
            yield path.as_posix(), file


def is_notice(path: Path, licences: set[str]) -> bool:
    """Whether a file is a licence or a notice. Of the crate's own licences, only the chosen ones count."""
    in_licence_folder = path.parent == Path("LICENSES")
    if path.suffix in CODE or not (in_licence_folder or NOTICE_FILE.match(path.name)):
        return False
    if path.parent != Path() and not in_licence_folder:
        return True  # It belongs to code that the crate bundles.
    named = {CHOICES[word] for word in re.split(r"[-_.]", path.name.lower()) if word in CHOICES}
    return not named or bool(named & licences)


def read(file: Path) -> str:
    content = file.read_bytes()
    try:
        return content.decode("utf-8-sig").replace("\r\n", "\n")
    except UnicodeDecodeError:
        return content.decode("latin-1").replace("\r\n", "\n")
