"""`make test-manual`: runs the manual's code blocks, as written, on fresh Debian hosts."""

import shlex
import shutil

from containers import Host, start_podman
from support import ROOT, blocks, eventually, expect, main, run_block, say

SERVERS = ("shard-manager dev\n", "python3 examples/bridge/")


def one_machine(host, pages):
    """Runs the pages in order. Commands that need their own terminal run in the background until the end."""
    for page in pages:
        say(page)
        for language, text in blocks(f"docs/{page}"):
            if text.startswith(SERVERS):
                for line in text.splitlines():
                    host.shell(f"systemd-run --same-dir --slice=manual {line}")
                eventually(lambda: host.shell("shard-manager status"))
            elif language == "python":
                host.shell(f"python3 -c {shlex.quote(text)}")
            elif language in ("sh", "console"):
                run_block(host.shell, language, text)
    host.shell("systemctl stop manual.slice")


def three_hosts(hosts, page):
    """Runs each block where its first line says."""
    places = {"# On each host": hosts, "# On host 1": hosts[:1]}
    for language, text in blocks(f"docs/{page}"):
        place, first, *_ = text.splitlines()
        expect(place in places, f"{page}: a block does not say where it runs: {place}")
        say(f"{page}: {first[:80]}")
        for host in places[place]:
            if first.startswith("IP="):
                host.variables += text
            else:
                run_block(host.shell, language, text)
        if "pg_dump" in text:
            # The restore must undo this write, so that the page's last answer proves it.
            answer = hosts[0].shell("shard-executor invoke counter/hello increment")
            expect(answer == '{"value":2}\n', f"after the drain and the restart the counter answers {answer}")


def check_manual(check):
    start_podman(check)
    hosts = [Host(check, number) for number in (1, 2, 3)]
    for host in hosts:
        host.install()
    first = hosts[0]
    for folder in ("rpc/proto", "examples/bridge"):
        shutil.copytree(ROOT / folder, first.shared / folder)
    shutil.copy(shutil.which("grpcurl"), first.shared)
    first.shell("mv grpcurl /usr/local/bin/")

    one_machine(first, ["quickstart.md", "agents.md", "clients.md", "configuration.md"])
    one_machine(first, ["bridge.md"])
    first.shell("systemctl start postgresql")
    for page in ("deployment.md", "operations.md", "backup.md", "security.md"):
        three_hosts(hosts, page)


main(check_manual)
