"""What the lists in api/ show of small packages."""

import json
import shutil

import api_check
import api_python
import api_rust
import api_typescript
import pytest
from api_rustdoc import Crates
from api_tools import CARGO, ROOT, CheckError, run


def rust(folder, roots=("top",), **crates):
    """`low` has paths that count, and `inner` is internal. Each crate depends on those after it."""
    folder.mkdir()
    names = list(crates)
    (folder / "Cargo.toml").write_text(f'[workspace]\nresolver = "3"\nmembers = {json.dumps(names)}')
    for index, name in enumerate(names):
        below = "".join(f'{it}.path = "../{it}"\n' for it in names[index + 1 :])
        (folder / name / "src").mkdir(parents=True)
        (folder / name / "src/lib.rs").write_text(crates[name])
        manifest = f'[package]\nname = "{name}"\nversion = "0.1.0"\nedition = "2024"\n[dependencies]\n{below}'
        (folder / name / "Cargo.toml").write_text(manifest)
    run(CARGO, "generate-lockfile", "--offline", cwd=folder)
    documented = Crates(api_rust.document(folder, folder / "target", []))
    return api_rust.listing(documented, {"roots": roots, "crates": ["top", "low"]})


def test_a_rust_item_may_move_to_another_module_or_crate(tmp_path):
    items = "#[derive(Clone)] pub struct A; impl A { pub fn b(&self) -> B { B } } pub struct B; pub trait T {}"
    rest = "impl T for u8 {} pub fn a(_: A) {}"
    old = rust(tmp_path / "old", top=f"mod here {{ {items} {rest} }} pub use here::*;")
    inner = f"mod there {{ {items} {rest} }} pub use there::*; pub struct Own; impl T for Own {{}}"
    assert "pub fn top::A::b(&self) -> top::B\n" in old
    assert rust(tmp_path / "new", top="pub use inner::{A, B, T, a};", inner=inner) == old


def test_the_rust_list_has_what_a_root_returns_and_only_the_further_paths_of_roots(tmp_path):
    top = "pub fn a() -> low::A { loop {} } pub mod again { pub use crate::a; } #[doc(hidden)] pub fn hidden() {}"
    low = "pub struct A { pub b: deep::B } pub mod deep { pub enum B { X } } pub enum Unused { X } "
    listed = rust(tmp_path / "it", top=top, low=low + "pub mod second { pub use crate::A; }")
    assert "pub low::deep::B::X\n" in listed
    assert "pub use top::a as top::again::a\n" in listed
    assert [it for it in ("Unused", "hidden", "second") if it in listed] == []


def test_a_root_that_does_not_exist_is_named(tmp_path):
    with pytest.raises(CheckError, match="top::gone"):
        rust(tmp_path / "it", ("top::a", "top::gone"), top="pub fn a() {}")


def test_the_python_list_has_exports_with_their_defaults_and_what_they_return(tmp_path):
    (package := tmp_path / "leasehold").mkdir()
    (package / "_here.py").write_text("X = 1\nclass K:\n x: int\ndef a(y=X) -> K: ...\ndef b(): ...")
    (package / "__init__.py").write_text("from ._here import a, b\n__all__ = ['a']")
    assert api_python.listing(tmp_path) == "def leasehold.a(y = 1) -> K\nleasehold.a().x: int\n"


def test_the_typescript_list_has_exports_and_what_they_take(tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "src/here.ts").write_text("interface P { a: 1 } export declare function p(it: P): void;")
    (tmp_path / "src/index.ts").write_text('export * from "./here.js";')
    manifest = {"name": "small", "type": "module", "exports": {".": "./dist/index.js"}}
    (tmp_path / "package.json").write_text(json.dumps(manifest))
    shutil.copy(ROOT / "clients/typescript/tsconfig.json", tmp_path)
    listed = api_typescript.listing(tmp_path, tmp_path / "read")
    assert "export function p(it: P): void;" in listed
    assert "interface P {" in listed


def test_a_list_that_differs_is_out_of_date(tmp_path):
    (tmp_path / "rust.txt").write_text("a\n")
    assert list(api_check.outdated({tmp_path / "rust.txt": "a\n"})) == []
    [problem] = api_check.outdated({tmp_path / "rust.txt": "a\nb\n"})
    assert "Run `make api`" in problem
    assert problem.endswith("+b")
