"""Puts shard-manager and shard-executor into the wheel, and tags it for the platforms on which they run.

The programs come from the folder LEASEHOLD_BIN_DIR if that is set, and otherwise from a release build of the checkout.
That build gets its protoc from the package grpcio-tools, unless the variable PROTOC names another.
The sdist has no Rust source, so its wheel is pure Python. LEASEHOLD_WHEEL_PLATFORM sets the platform tag.
"""

import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from elftools.elf.dynamic import DynamicSection
from elftools.elf.elffile import ELFFile
from elftools.elf.gnuversions import GNUVerNeedSection
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PROGRAMS = ("shard-manager", "shard-executor")
MACHINES = {"EM_X86_64": "x86_64", "EM_AARCH64": "aarch64"}
# A manylinux wheel may count on these.
SYSTEM_LIBRARIES = re.compile(r"(libc|libm|libdl|librt|libpthread|libgcc_s|ld-linux[\w-]*)\.so\.\d+")
OLDEST_GLIBC_MINOR = 17
# etcd's client needs protoc and its include files, and gRPC's package has both. Its wheels are for one version of Python
# each, so an exact pin would make a later Python compile it.
PROTOC_PACKAGE = "grpcio-tools>=1.85"
PACKAGED_PROTOC = "python-grpc-tools-protoc"


class ProgramsHook(BuildHookInterface[Any]):
    def dependencies(self) -> list[str]:
        """Asks for protoc only if Rust is compiled, so that the sdist installs on platforms that its package lacks."""
        compiles = self.target_name == "wheel" and self._checkout() and not os.environ.get("LEASEHOLD_BIN_DIR")
        if compiles and not os.environ.get("PROTOC"):
            return [PROTOC_PACKAGE]
        return []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._stage = tempfile.TemporaryDirectory()
        root = Path(self.root)
        if self.target_name == "sdist":
            # The licence files are links, which would lead nowhere outside the checkout.
            included = build_data["force_include"]
            build_data["force_include"] = {str((root / source).resolve()): name for source, name in included.items()}
            return
        if given := os.environ.get("LEASEHOLD_BIN_DIR"):
            self._add_programs(Path(given), build_data)
        elif checkout := self._checkout():
            self._add_programs(build(checkout), build_data)

    def _checkout(self) -> Path | None:
        """The folder with the Rust source. An sdist has none."""
        root = Path(self.root)
        return None if (root / "PKG-INFO").exists() else root.parent.parent

    def _add_programs(self, built: Path, build_data: dict[str, Any]) -> None:
        programs = [stripped_copy(built / name, Path(self._stage.name)) for name in PROGRAMS]
        build_data["shared_scripts"] = {str(program): program.name for program in programs}
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{os.environ.get('LEASEHOLD_WHEEL_PLATFORM') or platform_tag(programs)}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._stage.cleanup()


def build(checkout: Path) -> Path:
    """Makes a release build, and returns its folder."""
    cargo = os.environ.get("CARGO") or "cargo"
    # A build without isolation may lack the package, and then takes the system's protoc.
    protoc = os.environ.get("PROTOC") or shutil.which(PACKAGED_PROTOC) or "protoc"
    if not shutil.which(cargo):
        sys.exit(f"leasehold: {cargo} was not found. Install Rust, or install a wheel that `make wheel` has built.")
    if not shutil.which(protoc):
        sys.exit(f"leasehold: {protoc} was not found. Install grpcio-tools, or Debian's protobuf-compiler and libprotobuf-dev.")

    target = checkout / (os.environ.get("CARGO_TARGET_DIR") or "target")
    command = [cargo, "build", "--locked", "--release", "--bins", "--target-dir", str(target)]
    # Huge pages make the compiler about a tenth faster.
    environment = {"MALLOC_CONF": "thp:always,metadata_thp:always", **os.environ, "PROTOC": protoc}
    if code := subprocess.run(command, cwd=checkout, env=environment, check=False).returncode:
        sys.exit(f"leasehold: `{' '.join(command)}` ended with {code}")
    return target / os.environ.get("CARGO_BUILD_TARGET", "") / "release"


def stripped_copy(program: Path, folder: Path) -> Path:
    if not program.is_file():
        sys.exit(f"leasehold: there is no {program}")
    copy = Path(shutil.copyfile(program, folder / program.name))
    copy.chmod(0o755)
    if needs_strip(copy) and (not shutil.which("strip") or subprocess.run(["strip", copy], check=False).returncode):
        print(f"leasehold: {program.name} could not be stripped, and keeps its symbols", file=sys.stderr)
    return copy


def needs_strip(program: Path) -> bool:
    with program.open("rb") as file:
        if file.read(4) != b"\x7fELF":
            return sys.platform == "darwin"
        return ELFFile(file).has_section(".symtab")


def platform_tag(programs: list[Path]) -> str:
    """The wheel's platform tag. On Linux it names the programs' processor, and the glibc version that they need."""
    if sys.platform == "darwin":
        return f"macosx_{platform.mac_ver()[0].split('.')[0]}_0_{platform.machine()}"

    machines = set()
    libraries = set()
    versions = set()
    for program in programs:
        with program.open("rb") as file:
            elf = ELFFile(file)
            machines.add(elf["e_machine"])
            for section in elf.iter_sections():
                if isinstance(section, DynamicSection):
                    libraries |= {vars(tag)["needed"] for tag in section.iter_tags("DT_NEEDED")}
                elif isinstance(section, GNUVerNeedSection):
                    versions |= {version.name for _, needed in section.iter_versions() for version in needed}

    if len(machines) != 1:
        sys.exit(f"leasehold: the programs are for different processors: {sorted(machines)}")
    machine = MACHINES.get(machines.pop(), platform.machine())
    minors = [int(found[1]) for version in versions if (found := re.match(r"GLIBC_2\.(\d+)", version))]
    if not minors or not all(SYSTEM_LIBRARIES.fullmatch(library) for library in libraries):
        return f"linux_{machine}"
    return f"manylinux_2_{max(OLDEST_GLIBC_MINOR, *minors)}_{machine}"
