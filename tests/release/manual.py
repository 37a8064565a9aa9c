"""`make trial NAME=manual`: runs the manual's code blocks, as written, on fresh Debian machines.

The argument `units` runs only the quickstart, and the deployment, operations and backup of units.
"""

import re
import shlex
import shutil
import sys

from release.containers import Host, remove_containers, start_podman
from release.support import WHEELS, main, run_sample, wheel
from testbed.checks import expect, refused, say
from testbed.pages import block, blocks, blocks_in, run_block
from testbed.paths import ROOT
from testbed.waiting import eventually

SERVERS = ("shard-manager dev\n", "python3 examples/bridge/")
QUICKSTART = "start/quickstart.md"
DEPLOYMENT, SEPARATE, SECURITY = "deploy/units.md", "deploy/separate-processes.md", "deploy/security.md"
OPERATIONS, BACKUP = "operate/operations.md", "operate/backup.md"
AGENTS, AGENTS_REFERENCE = "agents/guide.md", "agents/reference.md"
ROUTING, CONFIGURATION = "ownership/routing.md", "reference/configuration.md"
# The check fails if it skips a block of these pages, unless the block is only shown or is listed below.
WHOLE_PAGES = (QUICKSTART, SEPARATE, SECURITY, OPERATIONS, BACKUP, AGENTS, AGENTS_REFERENCE, ROUTING, CONFIGURATION)
# Output, data and source code that this check has no use for.
ONLY_SHOWN = ("text", "json", "toml", "rust")
# Each entry is a page, and words that exactly one of its blocks has.
NOT_RUN_HERE = (
    # tests/release/artefacts
    (QUICKSTART, "sha256sum --check"),
    (QUICKSTART, "pip install RELEASE"),
    (QUICKSTART, "npm install RELEASE"),
    # tests/release/package.py
    (QUICKSTART, "systemctl enable"),
    # tests/release/alerts.py
    (OPERATIONS, "scrape_configs:"),
    # tests/system/up/test_restore_objects.py
    (BACKUP, "objects restore --from"),
    (BACKUP, "objects import accounts.jsonl"),
    (BACKUP, "objects import sample.jsonl"),
    # No test runs these two. They need a Rust toolchain, which the machines lack.
    (AGENTS, "cargo new doors"),
    (AGENTS, "cargo run --"),
)
# The time within which the manual says that each owner has dropped its cache.
NOTICE_RESTORE = "sleep 10"


def one_machine(machines, *parts):
    """Runs each (page, heading) in order, on the first machine.

    Commands that need their own terminal run in the background until the end.
    """
    machine = machines.first
    for page, heading in parts:
        say(f"{page}: {heading}")
        chosen = sections(page).get(heading)
        expect(chosen, f"{page} has no blocks under {heading!r}")
        for language, text in chosen:
            if text.startswith(SERVERS):
                for line in text.splitlines():
                    machine.shell(f"systemd-run --same-dir --slice=manual {line}")
                eventually(lambda: machine.shell("shard-manager status"))
            elif language == "python":
                machine.shell(f"python3 -c {shlex.quote(text)}")
            elif language in ("sh", "console"):
                run_block(machine.shell, language, text)
            else:
                continue
            machines.ran.add((page, text))
    machine.shell("systemctl stop manual.slice")


def sections(page):
    """The code blocks of a page, by the heading above them. Those below the title have the heading ""."""
    parts = re.split(r"^##+ (.*)\n", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE)
    return {heading: blocks_in(text) for heading, text in zip(["", *parts[1::2]], parts[::2], strict=True)}


class Machines:
    """Three fresh machines with the Debian package. They share a working directory, so no file needs to be copied."""

    def __init__(self, check, ran):
        remove_containers()
        shutil.rmtree(check.folder / "shared", ignore_errors=True)
        self.all, self.ran = [Host(check, number) for number in (1, 2, 3)], ran
        self.first = self.all[0]
        for machine in self.all:
            machine.install()

    def each(self, script):
        for machine in self.all:
            machine.shell(script)

    def follow(self, page, *headings, part=slice(None)):
        """Runs the blocks of these sections, or a part of them, where their first lines say."""
        places = {"# On each machine": self.all, "# On machine 1": [self.first]}
        for heading in headings:
            say(f"{page}: {heading}")
            chosen = sections(page).get(heading, [])[part]
            expect(chosen, f"{page} has no such blocks under {heading!r}")
            for language, text in chosen:
                place, first, *_ = text.splitlines()
                expect(place in places, f"{page}: a block does not say where it runs: {place}")
                for machine in places[place]:
                    if first.startswith(("IP=", "export $(")):
                        machine.variables += text
                    else:
                        run_block(machine.shell, language, text)
                self.ran.add((page, text))

    def expect_answer(self, command, expected):
        answer = self.first.shell(command).strip()
        expect(answer == expected, f"{command}\nanswers {answer}, not {expected}")

    def expect_quotas_of_the_backup(self):
        listed = self.first.shell("shard-manager quota list")
        expect("earlier" in listed and "later" not in listed, f"the managers' store was not restored:\n{listed}")


def agents_on_one_machine(machines):
    machine = machines.first
    for folder in ("rpc/proto", "examples/bridge"):
        shutil.copytree(ROOT / folder, machine.shared / folder)
    shutil.copy(shutil.which("grpcurl"), machine.shared)
    machine.shell("mv grpcurl /usr/local/bin/")
    one_machine(
        machines,
        (AGENTS, "Try them"),
        (AGENTS_REFERENCE, "HTTP"),
        (AGENTS_REFERENCE, "gRPC"),
        (ROUTING, "Finding the owner"),
        (CONFIGURATION, ""),
    )
    one_machine(machines, (AGENTS, "Write one in any language"))


def offer_wheels(machines):
    """The machines reach no registry, so pip finds the other packages in a folder."""
    for folder in (machines.first.shared, machines.first.shared / "CHECKOUT/target/dist"):
        folder.mkdir(parents=True, exist_ok=True)
        shutil.copy(wheel(), folder)
    shutil.copytree(WHEELS, machines.first.shared / "wheels")
    for machine in machines.all:
        machine.variables += "export PIP_NO_INDEX=1 PIP_FIND_LINKS=/shared/wheels\n"


def quickstart(machines):
    say(QUICKSTART)
    machine = machines.all[1]
    steps = [text for _, text in blocks(f"docs/{QUICKSTART}")[:6]]
    install, program, tables, server, call, kill = steps

    def shell(script):
        return machine.shell(f". venv/bin/activate\n{script}")

    machine.shell(install)
    (machine.shared / "visits.py").write_text(program)
    (machine.shared / "tables.sql").write_text(tables)
    shell(f"systemd-run --same-dir --slice=manual --setenv=PATH {server}")
    run_sample(shell, "console", call)
    [owner] = re.findall(r"owned by (\S+)", shell("shard-manager explain alice"))
    run_sample(shell, "console", kill.replace("executor-1", owner))
    machine.shell("systemctl stop manual.slice")
    machines.ran.update((QUICKSTART, text) for text in steps)


def units_under_systemd(machines):
    first = machines.first

    def expect_visit(number, visits):
        eventually(lambda: first.shell(f"curl -fs 10.0.0.{number}:8080/readyz"))
        first_words = f'{{"visits":{visits},'
        answer = first.shell(f"curl -s 10.0.0.{number}:8080/alice")
        expect(answer.startswith(first_words), f"visit {visits} was answered with {answer}")

    def manager(command):
        return first.shell(f"set -a; . /etc/visits.env; /opt/visits/bin/shard-manager {command}")

    first.shell("systemctl start postgresql")
    machines.follow(SEPARATE, "1. PostgreSQL")
    (first.shared / "visits.py").write_text(block("README.md", "leasehold.join("))
    for name in ("tables.sql", "visits.service"):
        shutil.copy(ROOT / "deploy/up" / name, first.shared)
    for machine in machines.all:
        machine.variables += "DATABASE_URL=postgres://leasehold:change-me@10.0.0.1/leasehold\n"
    first.shell('psql "$DATABASE_URL" -f tables.sql')
    machines.follow(DEPLOYMENT, "systemd")
    for number in (1, 2, 3):
        expect_visit(number, number)
    eventually(lambda: manager("status"))

    say("a unit restarts")
    machines.all[1].shell("systemctl stop visits; test $(systemctl show --value --property=Result visits) = success")
    expect_visit(1, 4)
    machines.all[1].shell("systemctl start visits")
    expect_visit(2, 5)

    say("the database is away, and the units keep their shards")
    eventually(lambda: manager("status | grep '^restart *yes'"))
    before = manager("shards")
    first.shell("systemctl stop postgresql; sleep 15; curl -fs 10.0.0.3:8080/readyz")
    refused("riding through", lambda: manager("status"))
    first.shell("systemctl start postgresql")
    eventually(lambda: manager("status"))
    expect(manager("shards") == before, "shards have moved")
    expect_visit(3, 6)

    machines.follow(OPERATIONS, "Run a command")
    eventually(lambda: manager("status"))
    machines.follow(OPERATIONS, "See what is where", "Drain an executor")
    machines.follow(OPERATIONS, "Rolling restart", part=slice(1))

    manager("quota set earlier --capacity 5")
    machines.follow(BACKUP, "Back up")
    manager("quota set later --capacity 5")
    expect_visit(1, 7)
    machines.follow(BACKUP, "Restore objects")
    first.shell(NOTICE_RESTORE)
    expect_visit(2, 7)
    machines.follow(BACKUP, "Restore the managers' store")
    expect_visit(3, 8)
    machines.expect_quotas_of_the_backup()

    for heading in ("See objects", "Delete an object"):
        say(f"{OPERATIONS}: {heading}")
        [(_, text)] = sections(OPERATIONS)[heading]
        first.shell(text.replace("cart", "visits").replace("ann", "alice"))
        machines.ran.add((OPERATIONS, text))
    expect_visit(1, 1)


def run_on_schema(machine, schema, words):
    """Runs the backup page's block with these words, and the variables that it gives separate processes."""
    page = (ROOT / "docs" / BACKUP).read_text()
    [(url, passfile)] = re.findall(rf"^\| `{schema}` \| `(.*)` \| `(.*)` \|$", page, flags=re.MULTILINE)
    machine.shell(f"export DATABASE_URL={url} PGPASSFILE={passfile}\n" + block(f"docs/{BACKUP}", words))


def objects_on_postgres(machines):
    first = machines.first
    first.shell("systemctl start postgresql")
    machines.follow(SEPARATE, "Three machines", "1. PostgreSQL", "2. Managers", "3. Gateways", "4. Your service")
    machines.follow(SEPARATE, "5. Start", "6. Check", "7. Try an outage")
    machines.follow(OPERATIONS, "See what is where")
    machines.follow(OPERATIONS, "Rolling restart", part=slice(1, None))

    visit = "curl -s http://10.0.0.2:7491/alice"
    first.shell("shard-manager quota set earlier --capacity 5")
    run_on_schema(first, "leasehold_objects", "--file=objects.dump")
    run_on_schema(first, "leasehold", "--file=manager.dump")
    first.shell("shard-manager quota set later --capacity 5")
    machines.expect_answer(visit, '{"visits":3}')
    run_on_schema(first, "leasehold_objects", "restore.sql objects.dump")
    # It would be 4 without a restore, and 1 after one that loses the rows.
    machines.expect_answer(f"{NOTICE_RESTORE}; {visit}", '{"visits":3}')

    say("the objects' database is lost")
    machines.each("systemctl stop visits")
    first.shell("runuser -u postgres -- psql -c 'DROP DATABASE visits' -c 'DROP ROLE visits'")
    machines.follow(SEPARATE, "4. Your service", part=slice(1))
    run_on_schema(first, "leasehold_objects", "restore.sql objects.dump")
    machines.each("systemctl start visits")
    eventually(lambda: first.shell("shard-manager status"))
    machines.expect_answer(f"{NOTICE_RESTORE}; {visit}", '{"visits":3}')

    say("the managers' store is restored")
    machines.each("systemctl stop visits")
    machines.each("systemctl stop leasehold-manager")
    run_on_schema(first, "leasehold", "restore.sql manager.dump")
    machines.each("systemctl start leasehold-manager visits")
    eventually(lambda: first.shell("shard-manager status"))
    # The first leader trusts the backup for one lease.
    machines.expect_answer(f"sleep 13; {visit}", '{"visits":4}')
    machines.expect_quotas_of_the_backup()
    machines.follow(SECURITY, "Set it up", "Your service", "Clients")


def agents_on_etcd(machines):
    first = machines.first
    counter = 'curl -H "Authorization: Bearer $(head -1 caller.token)" -sX POST http://10.0.0.2:7491/v1/agents/counter/hello'
    first.shell("systemctl start postgresql")
    machines.follow(SEPARATE, "Three machines", "1. PostgreSQL", "2. Managers", "etcd for the managers")
    machines.follow(AGENTS, "Set it up", "Restart")

    say("etcd is down for longer than a lease")
    machines.each("systemctl stop etcd")
    first.shell("sleep 15; grep -i 'riding through' <(shard-manager status 2>&1)")
    machines.expect_answer(f"{counter}/get", '{"value":1}')
    machines.each("systemctl start --no-block etcd")
    eventually(lambda: first.shell("shard-manager status | grep '^restart *yes'"))

    first.shell("shard-manager quota set earlier --capacity 5")
    machines.follow(BACKUP, "etcd", part=slice(1))
    first.shell("shard-manager quota set later --capacity 5")
    machines.follow(AGENTS, "Backup and restore", part=slice(1))
    # The restore must undo this write, so that the page's last answer proves it.
    machines.expect_answer(f"{counter}/increment", '{"value":2}')
    machines.follow(AGENTS, "Backup and restore", part=slice(1, 2))
    machines.follow(BACKUP, "etcd", part=slice(1, None))
    machines.follow(AGENTS, "Backup and restore", part=slice(2, None))
    machines.expect_quotas_of_the_backup()

    machines.follow(SECURITY, "Set it up")
    machines.follow(AGENTS, "TLS and tokens")


def expect_no_block_skipped(ran):
    excused = {(page, block(f"docs/{page}", words)) for page, words in NOT_RUN_HERE}
    for page in WHOLE_PAGES:
        for language, text in blocks(f"docs/{page}"):
            is_covered = language in ONLY_SHOWN or (page, text) in ran | excused
            expect(is_covered, f"{page}: this check does not run the block\n{text}")


def check_manual(check):
    start_podman(check)
    ran = set()
    machines = Machines(check, ran)
    offer_wheels(machines)
    quickstart(machines)
    units_under_systemd(machines)
    if sys.argv[1:] == ["units"]:
        return
    machines = Machines(check, ran)
    offer_wheels(machines)
    agents_on_one_machine(machines)
    objects_on_postgres(machines)
    agents_on_etcd(Machines(check, ran))
    expect_no_block_skipped(ran)


main(check_manual)
