"""Does what README.md and docs/languages/python.md tell a new user to do, outside the checkout and without Rust.

`make trial NAME=wheel` runs it. Only the port differs from what is printed there. An argument names another wheel.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from itertools import takewhile
from pathlib import Path

from release import notices
from release.support import Check
from testbed.calls import call
from testbed.pages import blocks
from testbed.paths import ROOT
from testbed.ports import free_port
from testbed.waiting import wait_for

DOCUMENTED_WHEEL = "CHECKOUT/target/dist/leasehold-*.whl"
KEYS = [f"visitor-{number}" for number in range(200)]
HIDDEN_PROGRAMS = ("cargo", "rustc", "shard-executor")


def new_users_environment(folder):
    """PATH has links to every program but the hidden ones, since Rust may share a folder with the shell."""
    links = folder / "path"
    links.mkdir()
    (links / "python3").symlink_to(Path(sys.executable).resolve())
    for program in (it for place in ("/usr/bin", "/bin") for it in Path(place).iterdir()):
        if program.name not in HIDDEN_PROGRAMS and not (links / program.name).is_symlink():
            (links / program.name).symlink_to(program)
    assert not any(shutil.which(name, path=links) for name in HIDDEN_PROGRAMS)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("LEASEHOLD_", "PYTHON", "CARGO"))}
    return kept | {"PATH": str(links), "TMPDIR": str(folder), "XDG_RUNTIME_DIR": str(folder)}


def start(check, command, environment):
    variables = (f"{name}={value}" for name, value in environment.items())
    return check.start("env", "-i", *variables, *shlex.split(command))


def first_example(page):
    """The first program of a page, its first commands, and its first call of curl."""
    text = (ROOT / page).read_text()
    program, commands = (re.search(f"```{kind}\n(.*?)```", text, re.DOTALL)[1] for kind in ("python", "sh"))
    return program, [line.split("#")[0].strip() for line in commands.splitlines()], re.search("curl [^`#]*", text)[0]


def shell(command, folder, environment):
    return subprocess.check_output(["sh", "-ec", command], cwd=folder, env=environment, timeout=600)


def answering_processes(gateway, counts):
    """Visits every key once. Any error fails the check: the gateway must wait out each move, and no count may slip."""
    pids = set()
    for key in KEYS:
        answer = call(gateway, f"GET /{key}").value
        counts[key] += 1
        assert answer["visits"] == counts[key], f"visit {counts[key]} of {key} was answered with {answer}"
        pids.add(answer["pid"])
    return pids


def follow(page, check, environment):
    folder, port, counts = check.folder, free_port(), Counter()
    program, commands, curl = first_example(page)
    (folder / "visits.py").write_text(program)
    (folder / "tables.sql").write_text("".join(text for language, text in blocks(page) if language == "sql"))
    [command] = (it for it in commands if "visits.py" in it)
    dev, gateway = start(check, command, environment | {"PORT": str(port)}), f"127.0.0.1:{port}"
    wait_for("the banner", lambda: dev.must_run() or f"HTTP http://{gateway}" in dev.log.read_text())
    both = answering_processes(gateway, counts)
    assert len(both) == 2, f"the processes {both} have answered"

    curl = curl.replace("127.0.0.1:7491", gateway) + " --silent --show-error --noproxy '*'"
    assert json.loads(shell(curl, folder, environment))["visits"] == 1
    began = time.monotonic()
    shell(f"{command.split()[0]} dev kill executor-2", folder, environment)
    [survivor] = answering_processes(gateway, counts)
    assert survivor in both and json.loads(shell(curl, folder, environment)) == {"visits": 2, "pid": survivor}
    print(f"{page}: {time.monotonic() - began:.2f} s after `dev kill`, the other executor had all {len(KEYS)} counts")

    dev.signal(signal.SIGINT)
    assert dev.exit_code() == 0, f"dev ended with {dev.exit_code()} after Ctrl-C"
    assert not Path(f"/proc/{survivor}").exists(), "an executor has outlived dev"
    print(f"{page}: after Ctrl-C it ended with 0")


def check_wheel(folder, wheel=DOCUMENTED_WHEEL):
    environment = new_users_environment(folder)
    install = "\n".join(takewhile(lambda it: "shard-manager" not in it, first_example("docs/languages/python.md")[1]))
    assert DOCUMENTED_WHEEL in install, install
    shell(install.replace(DOCUMENTED_WHEEL, wheel).replace("CHECKOUT", f"'{ROOT}'"), folder, environment)
    notices.in_wheel(folder / "venv")
    with Check() as check:
        (check.folder / "venv").symlink_to(folder / "venv")
        follow("docs/languages/python.md", check, environment)
    with Check() as check:
        follow("README.md", check, environment | {"PATH": f"{folder}/venv/bin:{environment['PATH']}"})


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        check_wheel(Path(scratch), *map(shlex.quote, sys.argv[1:]))
