"""Does what docs/python.md tells a new user to do, outside the checkout and without Rust. `make test-wheel` runs it."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack, contextmanager
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]
PATIENCE_S = 60
KEYS = [f"visitor-{number}" for number in range(200)]
HIDDEN_PROGRAMS = ("cargo", "rustc", "shard-executor")
http = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_for(what, condition):
    deadline = time.monotonic() + PATIENCE_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)
    return result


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


@contextmanager
def running(command, log, environment):
    with log.open("w") as output:
        process = subprocess.Popen(command.split(), cwd=log.parent, env=environment, stdout=output, stderr=output)
    try:
        yield process
    except BaseException:
        print(f"--- {command}\n{log.read_text()[-3000:]}", file=sys.stderr)
        raise
    finally:
        process.terminate()
        try:
            process.wait(PATIENCE_S)
        finally:
            process.kill()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def answering_ports(gateway):
    """Visits every key once. Any error fails the check: the gateway must wait out each move."""
    requests = (urllib.request.Request(f"http://{gateway}/{key}", headers={"Leasehold-Key": key}) for key in KEYS)
    return {json.load(http.open(request, timeout=PATIENCE_S))["port"] for request in requests}


def main(folder, processes):
    manual = (CHECKOUT / "docs/python.md").read_text()
    example, commands = (re.search(f"```{kind}\n(.*?)```", manual, re.DOTALL)[1] for kind in ("python", "sh"))
    *install, dev, copy, _, curl = (line.split("#")[0].strip() for line in commands.splitlines())
    environment = new_users_environment(folder)

    def shell(command):
        return subprocess.check_output(["sh", "-ec", command], cwd=folder, env=environment, timeout=600)

    (folder / "visits.py").write_text(example)
    shell("\n".join(install).replace("CHECKOUT", f"'{CHECKOUT}'"))
    processes.enter_context(running(dev, folder / "dev.log", environment))
    banner = r"(?s)manager +gRPC (\S+),.*gateway .*?HTTP http://(\S+)\n"
    manager, gateway = wait_for("dev", lambda: re.search(banner, (folder / "dev.log").read_text())).groups()
    copies = {}
    for _ in range(2):
        port = free_port()
        command, log = copy.replace("127.0.0.1:7470", manager).replace("8081", str(port)), folder / f"{port}.log"
        copies[port] = processes.enter_context(running(command, log, environment))
        wait_for("a copy to start", lambda log=log: "Uvicorn running" in log.read_text())
    wait_for("both copies to answer", lambda: answering_ports(gateway) == copies.keys())

    killed = json.loads(shell(curl.replace("127.0.0.1:7491", gateway) + " --silent --show-error --noproxy '*'"))["port"]
    began = time.monotonic()
    copies.pop(killed).send_signal(signal.SIGKILL)
    assert answering_ports(gateway) == copies.keys()
    print(f"{time.monotonic() - began:.2f} s after kill -9, the other copy had answered all {len(KEYS)} keys")

    [survivor] = copies.values()
    survivor.terminate()
    assert survivor.wait(PATIENCE_S) == 0, f"the copy ended with {survivor.returncode} after SIGTERM"
    print("after SIGTERM it ended with 0")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        main(Path(scratch), stack)
