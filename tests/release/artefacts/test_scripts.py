"""What the release scripts refuse, and how they pack for other systems. Tiny programs stand in for the binaries."""

import json
import struct

import pytest

from release.artefacts.release_files import KNOWN, NATIVE, PORTABLE_NPM, PROGRAMS
from testbed.checks import refused
from testbed.commands import run
from testbed.paths import VERSION

OTHER = "arm64" if NATIVE.name == "amd64" else "amd64"
MACH_O_ARM64 = struct.pack("<8I", 0xFEEDFACF, 0x0100000C, 0, 2, 0, 0, 0, 0)


@pytest.fixture(autouse=True)
def dist(clean_environment, tmp_path, monkeypatch):
    monkeypatch.setenv("DIST", str(tmp_path / "dist"))
    return tmp_path / "dist"


def compiled(folder, *compiler):
    folder.mkdir(exist_ok=True)
    for name in PROGRAMS:
        run(*compiler, "-o", folder / name, "-xc", "-", stdin="int main(void) { return 0; }")
    return folder


def release(binaries, *settings):
    """Makes a release from a folder of binaries for each platform."""
    folders = (f"BIN_{name.upper().replace('-', '_')}={folder}" for name, folder in binaries.items())
    run("env", f"ARCH={' '.join(binaries)}", *folders, *settings, "scripts/release.sh")


def manifest(tarball):
    return json.loads(run("tar", "-xOf", tarball, "package/package.json"))


@pytest.mark.parametrize(
    ("platform", "compiler", "reason"),
    [
        (NATIVE.name, ["gcc"], "may need 2.28 at most"),
        (NATIVE.name, [NATIVE.old_gcc, "-Wl,-rpath,/build/lib"], "a folder of the build machine"),
        (NATIVE.name, [NATIVE.old_gcc, "-Wl,--no-as-needed", "-lanl"], "need libanl.so.1"),
        (OTHER, ["gcc"], f"is not a program for {OTHER}"),
        (f"{NATIVE}-macos", ["gcc"], "is not a program for"),
        (f"{NATIVE}-musl", ["gcc"], "needs glibc"),
        ("sparc", ["gcc"], "unknown platform sparc"),
    ],
)
def test_a_binary_that_would_not_run_is_refused_and_the_last_release_stays(platform, compiler, reason, tmp_path, dist):
    (dist / "release/earlier").mkdir(parents=True)
    folder = compiled(tmp_path / "bin", *compiler)
    refused(reason, lambda: release({platform: folder}))
    assert [it.name for it in dist.glob("release/*")] == ["earlier"]


def test_binaries_for_musl_and_macos_are_packed_under_their_names(tmp_path, dist):
    for name in PROGRAMS:
        (tmp_path / name).write_bytes(MACH_O_ARM64)
    binaries = {f"{NATIVE}-musl": compiled(tmp_path / "static", "gcc", "-static"), "arm64-macos": tmp_path}
    release(binaries, "NPM_NAMES_OWNED=1")
    musl, macos = (it for it in KNOWN if it.name in binaries)
    folder = dist / "release"
    assert {file.name for it in (musl, macos) for file in it.files.values()} <= {it.name for it in folder.iterdir()}
    assert manifest(folder / musl.files["npm"].name)["libc"] == ["musl"]
    found = manifest(folder / macos.files["npm"].name)
    assert (found["os"], found["cpu"], found.get("libc")) == (["darwin"], ["arm64"], None)
    optional = manifest(folder / PORTABLE_NPM.name)["optionalDependencies"]
    assert optional == {f"leasehold-{it.system}": VERSION for it in (musl, macos)}


def test_by_default_no_npm_package_asks_a_registry_for_one_of_ours(tmp_path, dist):
    run("env", f"BIN={compiled(tmp_path, 'gcc')}", "scripts/npm-pack.sh", "--release", NATIVE)
    for file in (PORTABLE_NPM, NATIVE.files["npm"]):
        fields = manifest(dist / file.name).items()
        assert "leasehold" not in str([names for field, names in fields if "dependencies" in field.lower()])
