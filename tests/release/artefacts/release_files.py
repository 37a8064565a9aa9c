"""The files of the release that artefacts.sh checks."""

import os
import platform
import zipfile
from pathlib import Path
from typing import NamedTuple

from testbed.commands import run
from testbed.pages import block
from testbed.paths import VERSION

RELEASE = Path(os.environ["RELEASE"])
PROGRAMS = ("shard-manager", "shard-executor")
SDIST = RELEASE / f"leasehold-{VERSION}.tar.gz"
PORTABLE_WHEEL = RELEASE / f"leasehold-{VERSION}-py3-none-any.whl"
PORTABLE_NPM = RELEASE / f"leasehold-{VERSION}.tgz"
CHART = RELEASE / f"leasehold-chart-{VERSION}.tgz"


class Platform(NamedTuple):
    name: str
    target: str
    tag: str
    system: str

    def __str__(self) -> str:
        return self.name

    @property
    def cpu(self) -> str:
        return self.target.split("-")[0]

    @property
    def files(self) -> dict[str, Path]:
        names = {
            "archive": f"leasehold-{VERSION}-{self.target}.tar.gz",
            "wheel": f"leasehold-{VERSION}-py3-none-{self.tag}.whl",
            "npm": f"leasehold-{self.system}-{VERSION}.tgz",
        }
        if self.target.endswith("-gnu"):
            names |= {"deb": f"leasehold_{VERSION}_{self.name}.deb", "image": f"leasehold_{VERSION}_{self.name}.tar"}
        return {kind: RELEASE / name for kind, name in names.items()}

    @property
    def old_gcc(self) -> str:
        """The compiler whose sysroot has glibc 2.28."""
        return os.environ[f"OLD_GCC_{self.cpu}"]


KNOWN = [
    Platform("amd64", "x86_64-unknown-linux-gnu", "manylinux_2_28_x86_64", "linux-x64-gnu"),
    Platform("arm64", "aarch64-unknown-linux-gnu", "manylinux_2_28_aarch64", "linux-arm64-gnu"),
    Platform("amd64-musl", "x86_64-unknown-linux-musl", "musllinux_1_2_x86_64", "linux-x64-musl"),
    Platform("arm64-musl", "aarch64-unknown-linux-musl", "musllinux_1_2_aarch64", "linux-arm64-musl"),
    Platform("amd64-macos", "x86_64-apple-darwin", "macosx_11_0_x86_64", "darwin-x64"),
    Platform("arm64-macos", "aarch64-apple-darwin", "macosx_11_0_arm64", "darwin-arm64"),
]
BUILT = [it for it in KNOWN if it.name in os.environ["ARCH"].split()]
GLIBC = [it for it in BUILT if it.target.endswith("-gnu")]
[NATIVE] = [it for it in GLIBC if it.cpu == platform.machine()]


def documented(words: str) -> str:
    """The commands of docs/start/quickstart.md with these words, for this machine."""
    text = block("docs/start/quickstart.md", words)
    return text.replace("x86_64", NATIVE.cpu).replace("linux-x64-gnu", NATIVE.system).replace("RELEASE", f"'{RELEASE}'")


def unpack(file: Path, folder: Path) -> Path:
    """Unpacks a wheel or a tar archive, and returns the folder."""
    if file.suffix == ".whl":
        with zipfile.ZipFile(file) as wheel:
            wheel.extractall(folder)
    else:
        folder.mkdir(parents=True, exist_ok=True)
        run("tar", "-xf", file, "-C", folder)
    return folder
