"""The wheel's build hook, with a stand-in for cargo."""

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest


def build(folder, **variables):
    command = [sys.executable, "-B", "-m", "hatchling", "build", "--target", "wheel", "--directory", folder]
    environment = os.environ | {"LEASEHOLD_BIN_DIR": "", "CARGO_BUILD_TARGET": "", "PROTOC": "true"} | variables
    return subprocess.run(
        command, cwd=Path(__file__).parents[1], env=environment, capture_output=True, text=True, timeout=60, check=False
    )


def the_wheel_carries_what_cargo_built_in_its_target_folder(tmp_path):
    cargo = tmp_path / "cargo"
    copies = "".join(f'cp {shutil.which("sh")} "$6/release/shard-{it}"\n' for it in ("manager", "executor"))
    cargo.write_text(f'#!/bin/sh\nset -e\ntest -e Cargo.lock\nmkdir -p "$6/release"\n{copies}')
    cargo.chmod(0o755)
    built = build(tmp_path, CARGO=str(cargo), CARGO_TARGET_DIR=f"{tmp_path}/elsewhere")
    assert built.returncode == 0, built.stderr
    assert (tmp_path / "elsewhere/release/shard-manager").exists()
    [wheel] = tmp_path.glob("*.whl")
    assert re.fullmatch(r"leasehold-[\d.]+-py3-none-(manylinux_2_\d+|linux)_\w+\.whl", wheel.name)
    with zipfile.ZipFile(wheel) as archive:
        programs = {Path(it.filename).name for it in archive.infolist() if it.external_attr >> 16 & 0o100}
        assert programs == {"shard-manager", "shard-executor"}
        assert "leasehold/py.typed" in archive.namelist()


@pytest.mark.parametrize(("missing", "advice"), [("CARGO", "Install Rust"), ("PROTOC", "protobuf-compiler")])
def a_missing_tool_is_named_with_advice(missing, advice, tmp_path):
    built = build(tmp_path, **{"CARGO": "false", missing: "absent-tool"})
    assert built.returncode == 1
    assert "absent-tool was not found" in built.stderr and advice in built.stderr
