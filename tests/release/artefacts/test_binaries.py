"""The release's folder is complete, and its binaries run on the oldest glibc that it promises."""

import json
import re
import shutil

import pytest
from elftools.elf.elffile import ELFFile

from release import notices
from release.artefacts.release_files import (
    BUILT,
    CHART,
    GLIBC,
    PORTABLE_NPM,
    PORTABLE_WHEEL,
    PROGRAMS,
    RELEASE,
    SDIST,
    documented,
    unpack,
)
from release.support import Check
from testbed.checks import expect
from testbed.commands import run
from testbed.paths import ROOT, VERSION
from testbed.waiting import eventually


def programs(platform, kind, folder):
    """Unpacks one artefact into the folder, and returns the paths of both binaries."""
    file = platform.files[kind]
    if kind == "deb":
        run("dpkg-deb", "--extract", file, folder)
    else:
        unpack(file, folder)
    if kind == "image":
        for layer in json.loads((folder / "manifest.json").read_text())[0]["Layers"]:
            unpack(folder / layer, folder)
    [manager], [executor] = (folder.rglob(name) for name in PROGRAMS)
    return manager, executor


def test_the_folder_has_every_artefact_and_its_checksum():
    expected = {SDIST, PORTABLE_WHEEL, PORTABLE_NPM, CHART, *(file for it in BUILT for file in it.files.values())}
    assert set(RELEASE.iterdir()) == expected | {RELEASE / "SHA256SUMS"}
    checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=RELEASE)
    assert {RELEASE / line.split(":")[0] for line in checked.splitlines()} == expected


def test_the_archive_unpacks_as_the_manual_says(tmp_path):
    assert f"shard-manager {VERSION}+" in run("sh", "-ec", documented("SHA256SUMS"), cwd=tmp_path)


@pytest.mark.parametrize("platform", BUILT, ids=str)
def test_every_artefact_of_a_platform_has_the_same_binaries(platform, tmp_path):
    originals = programs(platform, "archive", tmp_path / "archive")
    for kind in platform.files.keys() - {"archive"}:
        for original, packed in zip(originals, programs(platform, kind, tmp_path / kind), strict=True):
            run("cmp", original, packed)


@pytest.mark.parametrize("platform", BUILT, ids=str)
def test_no_binary_has_a_way_to_plant_a_panic(platform, tmp_path):
    source = (ROOT / "actors/src/supervision/planted.rs").read_text()
    for program in programs(platform, "archive", tmp_path):
        for words in ("PLANTED_PANICS_FOLDER", "a planted panic"):
            assert f'"{words}"' in source
            assert program.read_bytes().count(words.encode()) == 0, f"{program.name} contains {words!r}"


@pytest.mark.parametrize("platform", BUILT, ids=str)
def test_every_artefact_with_binaries_has_the_licence_notices(platform, tmp_path):
    checks = {
        "archive": lambda root: notices.in_folder(root / f"leasehold-{VERSION}-{platform.target}"),
        "npm": lambda root: notices.in_folder(root / "package"),
        "wheel": notices.in_wheel,
        "deb": notices.in_debian_package,
        "image": notices.in_image,
    }
    for kind in platform.files:
        programs(platform, kind, tmp_path / kind)
        checks[kind](tmp_path / kind)


@pytest.mark.parametrize("platform", GLIBC, ids=str)
def test_no_symbol_needs_a_glibc_above_2_28(platform, tmp_path):
    for program in programs(platform, "archive", tmp_path):
        with program.open("rb") as file:
            libraries = ELFFile(file).get_section_by_name(".gnu.version_r").iter_versions()
            names = [version.name for _, versions in libraries for version in versions]
        assert max(int(name.split(".")[1]) for name in names if name.startswith("GLIBC_")) <= 28
    assert "libc6 (>= 2.28)" in run("dpkg-deb", "--field", platform.files["deb"], "Depends")


@pytest.mark.parametrize("platform", GLIBC, ids=str)
def test_the_binaries_serve_a_call_on_glibc_2_28_under_emulation(platform, tmp_path):
    manager, executor = programs(platform, "archive", tmp_path)
    libraries = run(platform.old_gcc, "-print-sysroot").strip() + "/lib64"
    shutil.copy(run(platform.old_gcc, "-print-file-name=libgcc_s.so.1").strip(), tmp_path)
    loader = (f"qemu-{platform.cpu}-static", f"{libraries}/ld-2.28.so", "--library-path", f"{libraries}:{tmp_path}")
    assert VERSION in run(*loader, executor, "--version")
    with Check() as check:
        folder = check.folder
        dev = check.start("env", f"TMPDIR={folder}", f"XDG_RUNTIME_DIR={folder}", *loader, manager, "dev")

        def printed_url():
            found = re.search(r"curl .*?(http://[\d.:]+)/v1/agents/", dev.log.read_text())
            expect(found, "dev has not printed what to try")
            return found[1]

        url = f"{eventually(printed_url)}/v1/agents/counter/release/increment"
        assert json.loads(run("curl", "-fsSX", "POST", "--noproxy", "*", url)) == {"value": 1}


@pytest.mark.parametrize("platform", GLIBC, ids=str)
def test_the_image_has_every_library_that_its_binaries_need(platform, tmp_path):
    emulator = shutil.copy(shutil.which(f"qemu-{platform.cpu}-static"), tmp_path / "qemu")
    for program in programs(platform, "image", tmp_path):
        inside = (f"/{it.relative_to(tmp_path)}" for it in (emulator, program))
        assert VERSION in run("unshare", "--map-root-user", f"--root={tmp_path}", *inside, "--version")
