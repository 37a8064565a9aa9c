"""The frame of the release checks. scripts/run/release.sh runs each in its own network namespace."""

import contextlib
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from testbed.checks import Failed, expect, say
from testbed.commands import run
from testbed.pages import run_block
from testbed.paths import ROOT, VERSION
from testbed.processes import Child, Group
from testbed.script import exit_on_signals

# What the manual's service installs beside our wheel.
WHEELS = ROOT / "target/release-tests/wheels"


def artifact(extension, arch=None):
    """The package or image in target/dist."""
    return ROOT / f"target/dist/leasehold_{VERSION}_{arch or run('dpkg', '--print-architecture').strip()}.{extension}"


def wheel():
    [found] = (ROOT / "target/dist").glob(f"leasehold-{VERSION}-*linux*.whl")
    return found


def run_sample(shell, language, text):
    """Runs a block whose answers have a process id, which varies."""

    def without_pid(answer):
        return re.sub(r'"pid":\d+', '"pid":0', answer)

    run_block(lambda script: without_pid(shell(script)), language, without_pid(text))


class Check(contextlib.ExitStack):
    """A temporary folder, and everything to clean up at the end."""

    def __init__(self):
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="leasehold-")))
        self.servers = self.enter_context(Group(self.folder))

    def start(self, *command):
        """Starts a server that is killed at the end. Its log is shown if the check fails."""
        server = Child(self.servers, str(command[0]), command)
        self.callback(self.servers.kill_with_children, server)
        self.on_failure(lambda: print(server.log_tail()))
        return server

    def on_failure(self, action):
        def call(error, *_):
            if error:
                action()

        self.push(call)


def main(body):
    """Runs `body(check)`, and exits with 1 if it fails."""
    exit_on_signals()
    try:
        expect(not json.loads(run("ip", "-json", "route")), "this check needs its own network namespace: run it by make")
        run("ip", "link", "set", "lo", "up")
        with Check() as check:
            body(check)
    except (Failed, subprocess.TimeoutExpired) as error:
        sys.exit(f"FAILED: {error}")
    say("passed")
