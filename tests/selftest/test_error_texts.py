"""The product has no new error that is only text and no new match of our own text, and the check finds planted ones."""

import subprocess
import sys
from pathlib import Path

import pytest

from testbed.paths import ROOT

RUST = "shop/src/lib.rs"
PYTHON = "clients/python/src/leasehold/shop.py"
TYPESCRIPT = "clients/typescript/src/shop.ts"
PAGE = "src/page/assets/shop.js"
STRING_ERROR = "fn parse() -> Result<u32, String> {}"


def run_check(root: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, ROOT / "scripts/error_texts.py", "--root", root, *flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def plant(root: Path, file: str, code: str) -> None:
    path = root / file
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{code}\n")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A tree whose list allows nothing."""
    plant(tmp_path, "scripts/error-texts.txt", "# Nothing.")
    return tmp_path


def test_the_product_has_only_the_listed_cases() -> None:
    checked = run_check(ROOT)
    assert checked.returncode == 0, checked.stderr


@pytest.mark.parametrize(
    ("file", "code"),
    [
        (RUST, STRING_ERROR),
        (RUST, "fn parse() -> Result<\n    Vec<(u32, Box<dyn Fn() -> u8>)>,\n    String,\n> {}"),
        (RUST, 'let is_full = why.contains("full");'),
        (RUST, 'let is_full = error.to_string()\n    .ends_with("full");'),
        (RUST, 'const TURNED_AWAY: &str = "it was turned away";\nlet is_other = fault.text != TURNED_AWAY;'),
        (RUST, 'match text {\n    "it is full" => {}\n}'),
        (PYTHON, "is_named = why.startswith(name)"),
        (PYTHON, 'is_full = "full" in str(error)'),
        (PYTHON, 'MARK = " [FULL]"\nis_full = text.endswith(MARK)'),
        (PYTHON, "found = re.search(FIELD, error.message)"),
        (TYPESCRIPT, "const field = FIELD.exec(message);"),
        (TYPESCRIPT, 'const isFull = error.message.includes("full");'),
        (PAGE, "const others = all.filter((it) => !/^task fail/.test(it.what));"),
        (PAGE, "const isFull = text === 'it is full';"),
    ],
)
def test_a_planted_case_is_found(tree: Path, file: str, code: str) -> None:
    plant(tree, file, code)
    checked = run_check(tree)
    assert checked.returncode == 1 and checked.stderr.startswith(f"{file}: "), checked


@pytest.mark.parametrize(
    ("file", "code"),
    [
        (RUST, "fn parse() -> Result<BTreeMap<u32, String>, Error> {}"),
        (RUST, 'let is_local = url.starts_with("sqlite:");'),
        (RUST, '// Not our text: PostgreSQL has no code for this.\nlet is_plain = message.contains("no encryption");'),
        (RUST, f"#[cfg(test)]\nmod tests {{\n    {STRING_ERROR}\n}}"),
        ("shop/tests/parse.rs", STRING_ERROR),
        (PYTHON, '"""Once it was why.startswith(name)."""\nis_full = error.code == "OVERLOADED"'),
    ],
)
def test_typed_errors_tests_and_other_programs_texts_pass(tree: Path, file: str, code: str) -> None:
    plant(tree, file, code)
    assert run_check(tree).returncode == 0


def test_a_comparison_with_a_sentence_of_another_crate_is_found(tree: Path) -> None:
    plant(tree, "model/src/lib.rs", 'pub const TURNED_AWAY: &str = "it was turned away";')
    plant(tree, RUST, "let is_other = fault.text != TURNED_AWAY;")
    assert run_check(tree).stderr.startswith(f"{RUST}: ")


def test_the_list_must_follow_a_removal_and_cannot_grow(tree: Path) -> None:
    plant(tree, "scripts/error-texts.txt", f"string-error {RUST} 2")
    plant(tree, RUST, STRING_ERROR)
    assert "fewer cases" in run_check(tree).stderr
    assert run_check(tree, "--write").returncode == 0
    assert run_check(tree).returncode == 0

    plant(tree, RUST, f"{STRING_ERROR}\n{STRING_ERROR}")
    assert "may only shrink" in run_check(tree, "--write").stderr
    assert run_check(tree).returncode == 1
