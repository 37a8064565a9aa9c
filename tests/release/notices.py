"""Checks that an unpacked artefact has the licence notices, where its ecosystem expects them."""

from email.parser import BytesParser

from testbed.checks import expect
from testbed.paths import ROOT

NOTICES = "THIRD-PARTY-NOTICES.txt"
BOTH = ("LICENSE", NOTICES)


def expect_text(file, name):
    """The file has the whole text of the checkout's file `name`."""
    expect(file.is_file(), f"there is no {file}")
    expect((ROOT / name).read_bytes() in file.read_bytes(), f"{file} lacks the text of {name}")


def in_folder(folder):
    for name in BOTH:
        expect_text(folder / name, name)


def in_wheel(root):
    [metadata] = root.rglob("leasehold-*.dist-info/METADATA")
    declared = BytesParser().parsebytes(metadata.read_bytes()).get_all("License-File")
    expect(declared == list(BOTH), f"the wheel declares the licence files {declared}")
    in_folder(metadata.parent / "licenses")


def in_debian_package(root):
    for name in BOTH:
        expect_text(root / "usr/share/doc/leasehold/copyright", name)


def in_image(root):
    share = root / "usr/share"
    expect_text(share / "doc/leasehold/copyright", "LICENSE")
    expect_text(share / "doc/leasehold" / NOTICES, NOTICES)
    sources = (share / "doc/leasehold/debian-sources.txt").read_text()
    for package in ("libc6", "libgcc-s1", "ca-certificates"):
        expect((share / f"doc/{package}/copyright").is_file(), f"the image lacks the copyright file of {package}")
        expect(f"\nPackage: {package}" in sources, f"the image does not name the source of {package}")
    for licence in ("LGPL-2.1", "GPL-3"):
        expect((share / "common-licenses" / licence).is_file(), f"the image lacks the text of {licence}")
