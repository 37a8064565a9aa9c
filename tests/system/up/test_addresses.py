"""How a unit finds its address. Those with `machines` need root."""
import pytest

from system.up.programs import APP, KEY, visit
from testbed.clusters.units import CLUSTER_PORT, PARTS, NetworkUnits
from testbed.commands import run
from testbed.network import inside
from testbed.relay import Relay
from testbed.stores.pgbouncer import PgBouncer
from testbed.stores.postgres import PostgresServer, postgres_url

# A second network of each unit's machine, which leads nowhere.
ELSEWHERE = "198.51.100.7"
PROXY = ("127.0.0.1", 5432)


class Machines(NetworkUnits):
    """For PostgreSQL, and for the units `a` and `b`."""

    def __init__(self, folder):
        super().__init__(folder, ("postgres", "a", "b"))

    def ip(self, machine, words):
        run("ip", "-n", self.network.namespace(machine), *words.split())

    def start_database(self):
        self.database = PostgresServer(self, "fsync=off")
        self.database.start()
        host = f"[{self.database.host}]" if ":" in self.database.host else self.database.host
        self.store = self.database.url.replace("127.0.0.1", host)

    def add_interface(self, machine):
        self.ip(machine, "link add aux0 up type veth peer name aux1")
        self.ip(machine, "link set aux1 up")
        self.ip(machine, f"address add {ELSEWHERE}/24 dev aux0")

    def local_proxy(self, machine):
        """Returns its URL."""
        with inside(self.network.namespace(machine)):
            self.resources.callback(Relay(PROXY, (self.database.host, self.database.port)).stop)
        return postgres_url(PROXY[1])

    def start(self, machine, *flags, store=None, **variables):
        settings = ("--set=cluster.shard_count=16", "--set=rebalance.settle=0s")
        self.shards = 16
        words = ("--name", self.name, "--store", store or self.store, *settings, *flags, *KEY, *APP)
        return self.up(machine, *words, **variables)

    def work_together(self, *units):
        self.await_start(*units)
        assert {it["address"] for it in self.assignments()} == {it.address("application") for it in units}
        assert [visit(it.public, "ann") for it in units] == [1, 2]


class Ipv6Machines(Machines):
    def __init__(self, folder):
        super().__init__(folder)
        for machine in self.network.hosts:
            self.ip(machine, "-4 address flush dev net0")
            self.ip(machine, f"address add {self.host(machine)}/64 dev net0 nodad")

    def host(self, name):
        return f"fd00:1ea5::{super().host(name).rpartition('.')[2]}"


@pytest.fixture
def machines(request, folder):
    with getattr(request, "param", Machines)(folder) as machines:
        machines.start_database()
        yield machines
        machines.print_logs(25)


@pytest.mark.slow
@pytest.mark.root
def test_u3_of_several_interfaces_the_one_that_leads_to_the_database_counts(machines):
    for machine in "ab":
        machines.add_interface(machine)
        machines.ip(machine, "route add default dev aux0")
    machines.work_together(machines.start("a"), machines.start("b"))
    listening = run(*machines.on_host("a"), "ss", "-Hltn").splitlines()
    private = {f"{machines.host('a')}:{CLUSTER_PORT + it}" for it in range(len(PARTS))}
    assert {it.split()[3] for it in listening if ":8080 " not in it and "127.0.0.1:" not in it} == private


@pytest.mark.slow
@pytest.mark.root
def test_u3_behind_a_local_proxy_the_only_interface_counts_or_that_of_the_default_route(machines):
    machines.add_interface("b")
    machines.ip("b", f"route add default via {machines.host('postgres')}")
    machines.work_together(*[machines.start(it, store=machines.local_proxy(it)) for it in "ab"])


@pytest.mark.slow
@pytest.mark.root
def test_u3_if_nothing_tells_the_interfaces_apart_the_error_lists_them_and_names_the_flag(machines):
    machines.add_interface("a")
    store = machines.local_proxy("a")
    message = machines.start("a", store=store).refusal(78)
    assert all(it in message for it in (machines.host("a"), ELSEWHERE, "--address")), message
    machines.work_together(machines.start("a", "--address", machines.host("a"), store=store), machines.start("b"))


@pytest.mark.slow
@pytest.mark.parametrize("machines", [Ipv6Machines], indirect=True)
@pytest.mark.root
def test_u3_ipv6_alone_is_enough(machines):
    machines.work_together(machines.start("a"), machines.start("b"))


@pytest.mark.slow
@pytest.mark.parametrize("machines", [Ipv6Machines], indirect=True)
@pytest.mark.root
def test_u3_a_listed_unit_finds_its_entry_by_an_address_of_its_machine(machines):
    peers = ("--peers", f"[{machines.host('a')}]")
    machines.work_together(machines.start("a", *peers), machines.start("b", *peers))
    assert machines.leader().name == "a"


@pytest.mark.slow
@pytest.mark.root
def test_u3_an_application_on_loopback_is_told_to_listen_on_host(machines):
    unit = machines.start("a", APP_HOST="127.0.0.1")
    unit.await_health("^not ready(?=.*loopback)(?=.*HOST)")
    assert unit.host not in unit.health()
    unit.await_output(f"loopback only, and not at {unit.host}")


@pytest.fixture
def pooled(units, server, request):
    """The URL of PgBouncer in the mode of the parameter."""
    return PgBouncer(units, server, units.store, request.param).url


@pytest.mark.parametrize("pooled", ["transaction"], indirect=True)
def test_u3_a_pooler_in_transaction_mode_is_refused_with_what_to_set(units, pooled):
    assert "pool_mode = session" in units.up("a", *APP, LEASEHOLD_STORE=pooled).refusal(78)


@pytest.mark.slow
@pytest.mark.parametrize("pooled", ["session"], indirect=True)
def test_u3_a_pooler_in_session_mode_works(units, pooled):
    both = [units.up(name, *KEY, *APP, LEASEHOLD_STORE=pooled) for name in "ab"]
    units.await_start(*both)
    assert [visit(it.public, "ann") for it in both] == [1, 2]
