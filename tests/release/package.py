"""`make trial NAME=package`: the package installs, runs under its units, upgrades, and leaves only data behind."""

from release import notices
from release.containers import Host, start_podman
from release.support import artifact, main
from testbed.checks import expect, refused, say
from testbed.commands import run
from testbed.pages import blocks, run_block
from testbed.waiting import eventually

UNITS = "leasehold-manager leasehold-executor@1 leasehold-gateway"
FILES = "find /etc /usr /var/lib /srv -path /var/lib/dpkg -prune -o -print"
INCREMENT = "curl -fsSX POST http://127.0.0.1:7491/v1/agents/counter/hello/increment"


def check_package(check):
    say("the package has the licence notices")
    run("dpkg-deb", "--extract", artifact("deb"), check.folder / "unpacked")
    notices.in_debian_package(check.folder / "unpacked")

    start_podman(check)
    host = Host(check, 1)
    before = set(host.shell(FILES).splitlines())

    say("install, and start as docs/start/quickstart.md says")
    host.install()
    [start] = [block for block in blocks("docs/start/quickstart.md") if "systemctl enable" in block[1]]
    run_block(host.shell, *start)
    for page in host.shell(f"systemctl show --value --property=Documentation {UNITS}").split():
        host.shell(f"test -s {page.replace('file:', '')}")

    say("the executor's unit can write a file archive below /srv")
    host.shell("""
        install -d -o leasehold /srv/leasehold-archive
        echo 'oplog.archive = {to = "blobs", url = "file:///srv/leasehold-archive", ephemeral = ["counter"]}' \
          > /etc/leasehold/executor-1.toml
        systemctl restart leasehold-executor@1""")
    eventually(lambda: host.shell("shard-manager status"))
    expect(host.shell(INCREMENT) == '{"value":2}\n', "the counter lost its value")
    expect(host.shell("find /srv -name '*.chunk'"), "nothing was archived")

    say("the gateway's unit can read a token made as docs/deploy/security.md says")
    run_block(host.shell, *blocks("docs/deploy/security.md")[0])
    host.shell("""
        install -g leasehold -m 0640 caller.token /etc/leasehold/
        echo 'route.token_file = "/etc/leasehold/caller.token"' > /etc/leasehold/gateway.toml
        systemctl restart leasehold-gateway""")
    eventually(lambda: host.shell(INCREMENT + ' -H "Authorization: Bearer $(cat caller.token)"'))
    refused("401", lambda: host.shell(INCREMENT))

    say("an upgrade restarts nothing")
    pids = f"systemctl show --value --property=MainPID {UNITS}"
    running = host.shell(pids)
    host.install()
    expect(host.shell(pids) == running, "the upgrade restarted a unit")

    say("removal stops the units and leaves only data")
    host.shell("rm /etc/leasehold/*; dpkg --purge leasehold; test -s /var/lib/leasehold/leasehold-data/manager.db")
    for pid in running.split():
        host.shell(f"test ! -e /proc/{pid}")
    added = set(host.shell(FILES).splitlines()) - before
    left = [path for path in added if not path.startswith(("/var/lib/leasehold", "/srv/leasehold-archive"))]
    expect(not left, f"left behind: {left}")


main(check_package)
