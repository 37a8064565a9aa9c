"""The release's Python and npm packages, installed outside the checkout."""

import json
import re
import shutil
import sys
import sysconfig

import pytest

from release import notices
from release.artefacts.release_files import (
    BUILT,
    NATIVE,
    PORTABLE_NPM,
    PORTABLE_WHEEL,
    RELEASE,
    SDIST,
    documented,
    unpack,
)
from testbed.checks import refused
from testbed.commands import run
from testbed.paths import ROOT, VERSION

REPOSITORY = "https://github.com/leasehold/leasehold/blob/main/"
PYTHON_USER = """
import asyncio, leasehold, leasehold.asgi, leasehold.testkit

async def main():
    async with leasehold.testkit.TestShards() as test:
        print("assigned", (await test.assign(0)).epoch)
    counts = leasehold.Kind("count", initial=int)
    for user in (leasehold.testkit.TestShards(kinds=[counts]), leasehold.join("127.0.0.1:1", name="a")):
        try:
            async with user:
                pass
        except leasehold.LeaseholdError as error:
            print(error.code, error)

asyncio.run(main())
"""
# The standard library asks for `fork` before it uses `register_at_fork`.
LIKE_WINDOWS = """
import os, time
del os.fork, os.register_at_fork, os.geteuid, time.clock_gettime, time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC
"""
NODE_USER = """
const { join } = await import("leasehold");
const { TestShards } = await import("leasehold/testkit");
const test = new TestShards();
await test.assignAll();
console.log("assigned", test.shards.held().length);
try {
  const counts = test.shards.objects("count", { initial: () => 0 });
  await counts.open("alice", (count) => ++count.state);
} catch (error) {
  console.log(error.code, error.message);
}
await join("127.0.0.1:1", { name: "a" }).catch((error) => console.log(error.code, error.message));
"""


def documented_files(command):
    """The files that an install command of the manual names."""
    return run("sh", "-c", documented(f"{command} RELEASE").replace(command, r"printf '%s\n'")).splitlines()


def npm_install(folder, *arguments):
    if not (folder / "package.json").exists():
        run("npm", "init", "--yes", cwd=folder)
    run("npm", "install", *arguments, cwd=folder)


def broken_links(page):
    """Links into the repository are looked up in the checkout."""
    broken = []
    for link in re.findall(r"\]\(([^)]+)\)", "".join(page.read_text().split("```")[::2])):
        name, _, section = link.replace(REPOSITORY, f"{ROOT}/").partition("#")
        file = page.parent / (name or page.name)
        if "://" not in name and not (file.exists() and (not section or section in anchors(file))):
            broken.append(f"{page.name}: {link}")
    return broken


def anchors(page):
    headings = re.findall(r"(?m)^#+ (.*)", page.read_text())
    return [re.sub(r"[^\w-]", "", heading.lower().replace(" ", "-")) for heading in headings]


def test_the_wheels_and_the_sdist_pass_twine_check_strict():
    run(sys.executable, "-m", "twine", "check", "--strict", SDIST, *RELEASE.glob("*.whl"))


def test_the_sdist_and_its_wheel_have_the_licence_files(tmp_path):
    notices.in_folder(unpack(SDIST, tmp_path / "sdist") / f"leasehold-{VERSION}")
    notices.in_wheel(unpack(PORTABLE_WHEEL, tmp_path / "wheel"))


def test_the_wheel_runs_the_first_example_outside_the_checkout():
    [wheel] = documented_files("pip install")
    run(sys.executable, "-B", "tests/release/wheel_check.py", wheel)


def test_the_npm_packages_run_the_first_example_outside_the_checkout(monkeypatch):
    monkeypatch.setenv("TARBALLS", ":".join(documented_files("npm install")))
    run("node", "--test", "clients/typescript/e2e/npm.test.mjs")


@pytest.fixture(scope="module", params=[SDIST, PORTABLE_WHEEL], ids=["sdist", "wheel"])
def portable_python(request, tmp_path_factory):
    venv = tmp_path_factory.mktemp("venv")
    run(sys.executable, "-m", "venv", venv)
    run("env", "PATH=", "LEASEHOLD_BIN_DIR=", venv / "bin/pip", "install", "--no-cache-dir", request.param, cwd=venv)
    return venv / "bin/python"


@pytest.mark.parametrize("prelude", ["", LIKE_WINDOWS], ids=["here", "like-windows"])
def test_without_binaries_the_python_testkit_tests_a_handler_and_the_rest_says_what_is_missing(portable_python, prelude, tmp_path):
    printed = run("env", "PATH=", portable_python, "-c", prelude + PYTHON_USER, cwd=tmp_path)
    advice = f"wheel for {sysconfig.get_platform()}.*LEASEHOLD_EXECUTOR"
    assert re.match(f"assigned 1\n(FAILED .*shard-executor was not found.*{advice}.*\n){{2}}", printed)


@pytest.mark.parametrize(("system", "advice"), [("linux", f"{NATIVE.system}.*LEASEHOLD_EXECUTOR"), ("win32", "WSL")])
def test_without_binaries_the_node_testkit_tests_a_handler_and_the_rest_says_what_is_missing(system, advice, tmp_path):
    npm_install(tmp_path, "--omit=optional", PORTABLE_NPM)  # This leaves out the hash's addon too.
    prelude = f'Object.defineProperty(process, "platform", {{ value: "{system}" }});'
    (tmp_path / "user.mjs").write_text(prelude + NODE_USER)
    printed = run("env", "PATH=", f"TEMP={tmp_path}", shutil.which("node"), "user.mjs", cwd=tmp_path)
    assert re.match(f"assigned 16\n(NO_EXECUTOR .*shard-executor.*{advice}.*\n){{2}}", printed)


def test_a_command_names_the_missing_package_and_runs_once_that_is_installed(tmp_path):
    command = (tmp_path / "node_modules/.bin/shard-executor", "--version")
    npm_install(tmp_path, "--omit=optional", PORTABLE_NPM)
    refused(f"Install the package leasehold-{NATIVE.system}", lambda: run(*command))
    npm_install(tmp_path, "--save-optional", *(it.files["npm"] for it in BUILT))
    run("npm", "ci", cwd=tmp_path)
    assert f"shard-executor {VERSION}" in run(*command)
    installed = {it.name.replace("-musl", "-gnu") for it in tmp_path.glob("node_modules/leasehold-*")}
    assert installed == {f"leasehold-{NATIVE.system}"}  # Older versions of npm do not tell musl from glibc.


def test_the_npm_package_is_portable(tmp_path):
    package = unpack(PORTABLE_NPM, tmp_path) / "package"
    assert not json.loads((package / "package.json").read_text()).keys() & {"os", "cpu", "libc", "scripts"}
    assert not (package / "libexec").exists()


def test_the_links_of_the_npm_readme_and_its_manual_work(tmp_path):
    package = unpack(PORTABLE_NPM, tmp_path) / "package"
    assert "](docs/languages/typescript.md" in (package / "README.md").read_text()
    assert [link for page in package.rglob("*.md") for link in broken_links(page)] == []


def test_the_links_of_the_debian_packages_manual_work(tmp_path):
    run("dpkg-deb", "--extract", NATIVE.files["deb"], tmp_path)
    manual = tmp_path / "usr/share/doc/leasehold"
    assert "](index.md" in (manual / "README.md").read_text()
    assert [link for page in manual.rglob("*.md") for link in broken_links(page)] == []


def test_the_links_of_the_python_readme_lead_to_pages_of_the_repository(tmp_path):
    [metadata] = unpack(PORTABLE_WHEEL, tmp_path).rglob("METADATA")
    assert f"]({REPOSITORY}docs/languages/python.md" in metadata.read_text()
    assert broken_links(metadata) == []
