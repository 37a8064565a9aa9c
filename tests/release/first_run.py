"""Runs `make example` as a newcomer does: in a fresh clone of the last commit, without root, sudo or protoc.

`make trial NAME=first-run` runs it. Started by root, the newcomer is the user `nobody`. The binaries that it builds have no
etcd, and are kept in target/first-run. With the argument `pip`, which `make trial NAME=git-install` gives, the newcomer installs
the Python package from the clone's URL instead. Those binaries have etcd.
"""

import argparse
import os
import re
import shutil
import signal
import time
from pathlib import Path

from release.support import Check
from testbed.calls import call
from testbed.checks import expect, say
from testbed.commands import attempt, run
from testbed.paths import ROOT
from testbed.ports import free_port
from testbed.script import exit_on_signals
from testbed.waiting import wait_for

KEPT_BINARIES = ROOT / "target/first-run"
BUILT_WITHIN_S = 3600
BAD_CONFIGURATION = 78
HIDDEN_PROGRAMS = ("protoc", "sudo", "su", "apt", "apt-get")
# The variables that say how this machine reaches the package registries.
KEPT_VARIABLES = re.compile(r"(?i).*_proxy|PIP_.*|SSL_CERT_.*|CARGO_HTTP_.*")
AS_NOBODY = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--no-new-privs")


def make_newcomer(home: Path) -> list[str]:
    """Fills `home` with a clone, Rust and a PATH. Returns the words that run a command as the newcomer, in the clone."""
    # Hard links would give the checkout's own files to the newcomer.
    run("git", "clone", "--quiet", "--no-hardlinks", ROOT, home / "clone")

    # Rust is copied because it may be in a home that the newcomer cannot read.
    rust = Path(run("rustc", "--print", "sysroot").strip())
    for part in ("bin", "lib"):
        shutil.copytree(rust / part, home / "rust" / part, symlinks=True)

    links = home / "path"
    links.mkdir()
    for program in Path("/usr/bin").iterdir():
        if program.name not in HIDDEN_PROGRAMS:
            (links / program.name).symlink_to(program)

    variables = {name: value for name, value in os.environ.items() if KEPT_VARIABLES.fullmatch(name)}
    variables |= {"HOME": str(home), "PATH": f"{home}/rust/bin:{links}"}
    # A Python package without a wheel could need headers from apt.
    variables |= {"PIP_ONLY_BINARY": ":all:"}
    in_clone = ["env", "-i", f"--chdir={home}/clone", *(f"{name}={value}" for name, value in variables.items())]
    if os.geteuid() != 0:
        return in_clone

    run("chown", "--recursive", "--no-dereference", "nobody:nogroup", home)
    return [*AS_NOBODY, *in_clone]


def the_newcomer_has_neither_root_nor_protoc(newcomer: list[str]) -> None:
    expect(run(*newcomer, "id", "-u").strip() != "0", "the newcomer is root")
    expect(attempt(*newcomer, "sh", "-c", "command -v protoc").returncode != 0, "the newcomer has protoc")


def the_example_serves(check: Check, newcomer: list[str]) -> None:
    port = free_port()
    gateway = f"127.0.0.1:{port}"
    began = time.monotonic()
    make = check.start(*newcomer, f"PORT={port}", "make", "example")

    def has_printed_its_banner() -> bool:
        make.must_run()
        return f"HTTP http://{gateway}" in make.log.read_text()

    wait_for("the banner", has_printed_its_banner, pause=1, patience=BUILT_WITHIN_S)
    say(f"`make example` serves after {time.monotonic() - began:.0f} s")

    KEPT_BINARIES.mkdir(exist_ok=True)
    for name in ("shard-manager", "shard-executor"):
        shutil.copy(check.folder / "home/clone/target/quick" / name, KEPT_BINARIES)

    visits = [call(gateway, "GET /alice").value["visits"] for _ in range(2)]
    expect(visits == [1, 2], f"two visits were counted as {visits}")

    # Ctrl-C signals the whole process group.
    os.killpg(make.pid, signal.SIGINT)
    make.exit_code()


def each_command_that_starts_a_manager_refuses_etcd(newcomer: list[str]) -> None:
    setting = f"store.url=etcd:http://127.0.0.1:{free_port()}"
    up = ["up", "--name", "visits", "--store", f"postgres://app@127.0.0.1:{free_port()}/app", "--", "true"]
    for command in (["serve"], ["config", "check"], ["dev"], up):
        ended = attempt(*newcomer, "target/quick/shard-manager", "--set", setting, *command)
        says_how_to_rebuild = "cargo feature `etcd`" in ended.stderr and "cargo install" in ended.stderr
        is_refused = ended.returncode == BAD_CONFIGURATION and says_how_to_rebuild
        expect(is_refused, f"{command} ended with {ended.returncode}: {ended.stderr}")


def pip_installs_binaries_with_etcd_from_a_git_url(check: Check, newcomer: list[str]) -> None:
    home = check.folder / "home"
    run(*newcomer, "python3", "-m", "venv", home / "venv")

    began = time.monotonic()
    url = f"git+{(home / 'clone').as_uri()}#subdirectory=clients/python"
    pip = check.start(*newcomer, home / "venv/bin/pip", "install", url)
    code = pip.exit_code(BUILT_WITHIN_S)
    expect(code == 0, f"pip ended with {code}")
    say(f"`pip install` took {time.monotonic() - began:.0f} s")

    setting = f"store.url=etcd:http://127.0.0.1:{free_port()}"
    run(*newcomer, home / "venv/bin/shard-manager", "--set", setting, "config", "check")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("way", nargs="?", choices=("example", "pip"), default="example")
    way = parser.parse_args().way

    exit_on_signals()
    with Check() as check:
        check.folder.chmod(0o755)
        newcomer = make_newcomer(check.folder / "home")
        the_newcomer_has_neither_root_nor_protoc(newcomer)
        if way == "pip":
            pip_installs_binaries_with_etcd_from_a_git_url(check, newcomer)
        else:
            the_example_serves(check, newcomer)
            each_command_that_starts_a_manager_refuses_etcd(newcomer)
    say("passed")


if __name__ == "__main__":
    main()
