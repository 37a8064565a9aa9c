"""The wheel's build hook, with a stand-in for cargo."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1]


def build(folder, **variables):
    command = [sys.executable, "-B", "-m", "hatchling", "build", "--target", "wheel", "--directory", folder]
    environment = os.environ | {"LEASEHOLD_BIN_DIR": "", "CARGO_BUILD_TARGET": "", "PROTOC": "true"} | variables
    return subprocess.run(command, cwd=PACKAGE, env=environment, capture_output=True, text=True, timeout=60, check=False)


def build_requirements(folder: Path, target: str, **variables: str) -> str:
    """What pip installs before it builds `target`, beyond the list in pyproject.toml."""
    program = f"import hatchling.build; print(*hatchling.build.get_requires_for_build_{target}())"
    environment = os.environ | {"LEASEHOLD_BIN_DIR": "", "PROTOC": ""} | variables
    return subprocess.check_output([sys.executable, "-B", "-c", program], cwd=folder, env=environment, text=True, timeout=60)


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


def only_a_build_that_compiles_rust_asks_for_the_package_with_protoc(tmp_path: Path) -> None:
    assert "grpcio-tools" in build_requirements(PACKAGE, "wheel")
    assert "grpcio-tools" not in build_requirements(PACKAGE, "wheel", PROTOC="protoc")
    assert "grpcio-tools" not in build_requirements(PACKAGE, "wheel", LEASEHOLD_BIN_DIR=str(tmp_path))
    assert "grpcio-tools" not in build_requirements(PACKAGE, "sdist")

    command = [sys.executable, "-B", "-m", "hatchling", "build", "--target", "sdist", "--directory", str(tmp_path)]
    subprocess.run(command, cwd=PACKAGE, timeout=60, check=True)
    [sdist] = tmp_path.glob("*.tar.gz")
    with tarfile.open(sdist) as archive:
        archive.extractall(tmp_path, filter="data")
    assert "grpcio-tools" not in build_requirements(tmp_path / sdist.name.removesuffix(".tar.gz"), "wheel")


def cargo_gets_the_packaged_protoc_and_keeps_its_default_features(tmp_path: Path) -> None:
    cargo = tmp_path / "cargo"
    cargo.write_text(f'#!/bin/sh\necho "$PROTOC $*" >{tmp_path}/call\nexit 1\n')
    cargo.chmod(0o755)
    protoc = tmp_path / "python-grpc-tools-protoc"
    protoc.touch(0o755)

    build(tmp_path, PATH=str(tmp_path), CARGO="", PROTOC="")

    call = (tmp_path / "call").read_text()
    assert call.startswith(f"{protoc} build ") and "--no-default-features" not in call
