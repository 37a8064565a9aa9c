"""Units that share the database, and do not reach each other. Those with `machines` need root."""

import contextlib
import http.client

import pytest

from system.up.programs import APP, KEY, key_of, listed, visit
from testbed.calls import connect
from testbed.clusters.units import CUT_OFF, NetworkUnits, Unit, Units
from testbed.ports import free_port
from testbed.stores.postgres import PostgresServer
from testbed.waiting import wait_for

BARRED = "neither leads nor takes shards"
RETURNS = "this unit may lead and take shards from now on"
STARTED = "the application is started"


class Machines(NetworkUnits):
    def __init__(self, folder: str) -> None:
        super().__init__(folder, ("postgres", "a", "b", "c", "laptop"))
        self.shards = 16

    def start(self, machine: str, *words: object) -> Unit:
        settings = ("--set=cluster.shard_count=16", "--set=rebalance.settle=0s", "--stop-within=5s")
        return self.up(machine, "--name", self.name, "--store", self.store, *settings, *KEY, *words)


@pytest.fixture
def machines(folder):
    with Machines(folder) as machines:
        (database := PostgresServer(machines, "fsync=off")).start()
        machines.store = database.url.replace("127.0.0.1", database.host)
        yield machines
        machines.print_logs(25)


def await_sole_owner(units: Units, unit: Unit) -> None:
    def owns_all() -> bool:
        return {it["address"] for it in units.report("shards") or ()} == {unit.address("application")}

    wait_for(f"{unit.name} to own every shard", owns_all, 0.5)


def await_barred(unit: Unit) -> None:
    """Waits until the unit is kept out as a stranger. Only its log says why, because the reason has addresses."""
    unit.await_health(f"^{CUT_OFF}$")
    wait_for(f"{unit.name} to log why", lambda: BARRED in unit.output().rpartition(RETURNS)[2])


def test_u11_a_unit_that_nobody_reaches_says_why_and_a_stop_removes_its_row(units):
    first = units.up("a", "--stop-within=5s").await_ready()
    nowhere = f"127.0.0.1:{free_port()}"
    units.sql("INSERT INTO leasehold.units VALUES ('dead', 'shop', '{}', now(), now() - interval '2 hours')")
    stranger = units.up("b", "--stop-within=5s", f"--set=leadership.address={nowhere}")
    await_barred(stranger)
    stranger.await_output(f"{nowhere}, so this unit {BARRED}")
    assert first.is_ready()
    units.stop("b")
    wait_for("one row", lambda: units.sql("SELECT count(*) FROM leasehold.units") == "1")


@pytest.mark.slow
def test_u15_a_unit_that_is_kept_out_does_not_fail_status_if_links_are_ignored(units):
    units.up("a", "--ignore-broken-links", *KEY, *APP).await_ready()
    await_barred(units.up("b", f"--set=leadership.address=127.0.0.1:{free_port()}"))
    wait_for("`status` to name it", lambda: BARRED in " ".join(units.run("status").stdout.split()), 0.5)
    assert units.run("status").returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("reaches", ["the database", "the units too"])
@pytest.mark.root
def test_u11_a_laptop_gives_everything_back_when_the_only_unit_has_restarted(machines, reaches):
    if reaches == "the database":
        machines.network.separate("laptop", ["a"])
    else:
        machines.network.drop("laptop", "INPUT", "-s", machines.host("a"), "-p", "tcp", "--syn")
    unit = machines.start("a", *APP).await_ready()
    laptop = machines.start("laptop", *APP)
    await_barred(laptop)
    await_sole_owner(machines, unit)
    assert visit(unit.public, "ann") == 1
    machines.stop("a")
    assert visit(laptop.await_ready().public, "ann") == 2
    unit = machines.start("a", *APP).await_ready()
    await_barred(laptop)
    await_sole_owner(machines, unit)
    assert unit.leads() and visit(unit.public, "ann") == 3
    machines.network.heal("laptop", any)
    machines.await_start(laptop)


@pytest.mark.slow
@pytest.mark.root
def test_u11_a_laptop_wins_no_election_while_units_run(machines):
    machines.network.separate("laptop", "ab")
    for name in "ab":
        machines.start(name).await_ready()
    laptop = machines.start("laptop")
    await_barred(laptop)
    for _ in range(4):
        machines.kill(name := machines.leader().name)
        assert machines.leader() is not laptop
        machines.start(name).await_ready()
    assert "this process leads" not in laptop.output()


@pytest.mark.slow
@pytest.mark.root
def test_u11_a_leader_that_fewer_than_half_reach_yields(machines):
    first, *others = [machines.start(name).await_ready() for name in "abc"]
    met = "SELECT count(*) FROM leasehold.units WHERE (note::json ->> 'had_contact')::boolean"
    wait_for("contact", lambda: machines.sql(met) == "3")
    assert first.leads()
    machines.network.separate("a", "bc")
    wait_for("another leader", lambda: any(map(Unit.leads, others)), 0.2)
    assert "of 3 live units, 1 reach this one" in first.output()


@pytest.mark.slow
@pytest.mark.root
def test_u15_a_stream_over_a_broken_link_ends_and_status_blames_only_the_unit_that_steps_aside(machines):
    _, entry, owner = [machines.start(name, *APP).await_ready() for name in "abc"]
    machines.await_balance(3)
    with contextlib.closing(connect(entry.public)) as connection:
        connection.request("GET", f"/visits/{key_of(machines, owner)}/stream")
        stream = connection.getresponse()
        assert stream.readline() == b"open\n"
        machines.network.separate("b", "c")
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            stream.read()
    owner.await_health("steps aside")
    wait_for("no doubt", lambda: "All 16 shards are served" in machines.run("status").stdout, 0.5)
    assert f"{entry.host}-7472 is unreachable" not in machines.run("status").stdout


@pytest.mark.slow
@pytest.mark.parametrize("manager", ["its own", "a peer's"])
@pytest.mark.root
def test_u15_case_121_a_unit_with_a_copied_address_disturbs_nobody(machines, manager):
    words = ("--peers", machines.host("b"), *APP) if manager == "a peer's" else APP
    machines.start("b", *words).await_ready()
    machines.await_start(member := machines.start("a", *words))
    ready = "SELECT count(*) FROM leasehold.units WHERE (note::json ->> 'was_ready')::boolean"
    wait_for("their rows to say so", lambda: machines.sql(ready) == "2")
    owners = machines.assignments()

    twin = machines.start("laptop", "--address", member.host, *words)
    twin.await_output(f"another unit has the address {member.address('manager_grpc')}")
    assert member.host not in twin.health()
    assert not twin.is_ready() and STARTED not in twin.output()
    assert member.is_ready() and member.output().count(STARTED) == 1
    assert machines.assignments() == owners

    # The member keeps its address when its application restarts.
    member.application().kill()
    wait_for("the restart", lambda: member.output().count(STARTED) == 2)
    member.await_ready()
    assert STARTED not in twin.output()

    if manager == "its own":
        await_barred(twin)
        machines.stop("a")
        machines.start("a", *words).await_ready()
        assert STARTED not in twin.output()


@pytest.mark.slow
@pytest.mark.root
def test_u15_a_new_machine_gets_the_address_of_one_that_has_vanished(machines):
    machines.start("b", *APP).await_ready()
    machines.await_start(old := machines.start("a", *APP))
    machines.network.unplug(["a"])
    machines.kill("a")

    machines.network.take_address("c", "a")
    machines.await_start(new := machines.start("c", "--address", old.host, *APP))
    assert BARRED not in new.output() and new.output().count(STARTED) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(["a"], ["b"]), (["a", "b"], ["c", "laptop"])])
@pytest.mark.root
def test_status_passes_after_all_units_have_vanished_and_come_back_at_new_addresses(machines, old, new):
    machines.await_start(*[machines.start(name, *APP) for name in old])
    machines.network.unplug(old)
    for name in old:
        machines.kill(name)
    machines.await_start(*(started := [machines.start(name, *APP) for name in new]))
    wait_for("`status` to pass", lambda: machines.run("status").returncode == 0, 0.5)
    assert not any(BARRED in it.output() for it in started)


@pytest.mark.slow
def test_u11_peers_are_added_and_removed_by_a_rollout(units):
    [peer] = listed(1)
    unit = units.up("0", *KEY, *APP, LEASEHOLD_STOP_WITHIN="5s").await_ready()
    for number, variables in enumerate((peer, {}), 1):
        old, unit = unit, units.up(str(number), *KEY, *APP, **variables).await_ready()
        units.stop(old.name)
        await_sole_owner(units, unit)
        assert visit(unit.public, "ann") == number and BARRED not in unit.output()


@pytest.mark.slow
def test_u11_a_unit_that_cannot_use_the_table_starts_and_says_so(units):
    units.sql("CREATE SCHEMA leasehold; CREATE TABLE leasehold.units ()")
    assert "leasehold.units cannot be used" in units.up("a").await_ready().output()
