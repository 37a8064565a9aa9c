"""The faults of the matrix, by row, and how long each may be noticed."""

import collections
import contextlib
import itertools
import json
import signal
import threading
import time

from chaos.faults.wire import Connection, Refused
from chaos.faults.world import ALLOWANCE, BOOTTIME, EXECUTORS, LIMIT, MONOTONIC, REALTIME, WITNESS_LEASE
from testbed.calls import connect
from testbed.clusters.agents import GRACE, LEASE
from testbed.clusters.standbys import GATEWAYS, MANAGERS, PORTS
from testbed.commands import run
from testbed.processes import Child
from testbed.stores.etcd import ETCDCTL, Etcd
from testbed.waiting import poll, wait_for
from testbed.workloads.probes import Probes
from testbed.workloads.story import SECOND

LONG_LEASE, LONG_ATTEMPT = 12.0, 2.0  # the same of profile lan, and one attempt to renew
TTL = 3.0  # leadership.leader_lease_ttl
LEFT, LONG_LEFT = (  # what an executor's copy has left at least when renewals begin to fail (R11)
    lease * (1 - ALLOWANCE) * 2 / 3 for lease in (LEASE, LONG_LEASE)
)
ATTEMPT = 0.5  # one attempt to renew (R13)
FAILOVER = TTL + 1.0  # etcd ends leases each half second; the successor is told, reads the state, and serves
ELECTION = 2.0  # etcd's members begin an election after 1 to 2 s
STORE_CALL = 1.0  # store.request_timeout
SETTLE = 3.0  # rebalance.settle
POLL = 1.0  # for the witnesses to confirm that a lease has ended (W3)
AWAY = 2 * LEASE  # how long a fault lasts
CALLER = 2.0  # after how long a caller of a gateway that is faulted gives up its attempt
STATUS = "/leasehold.v1.ManagerService/GetClusterStatus"
SYNC = 0.2  # by how much a slow disk delays each fsync
# The managers' defaults. On that disk, etcd needs over 1 s for some reads. With the short timeouts of the other cells, three
# such reads in a row would end the leadership, and the cell would measure a failover.
DEFAULT_TIMEOUTS = ("store.request_timeout=3s", "leadership.leader_lease_ttl=10s")
HOUR = 3600.0
FLOOD = 10 * LIMIT  # calls under way at once
FLOODED = 40  # agents that these are at: no agent's own queue is full
CLIENTS = 500  # of `etcdctl check perf --load l`
COLUMNS = ("leader", "standby", "executor", "gateway", "store")

# Name, seconds, why.
Bound = collections.namedtuple("Bound", "name seconds why")
BOUNDS = {
    bound.name: bound
    for bound in (
        Bound("none", SECOND, "Nothing that a call needs is touched. One second for whatever the machine does besides."),
        Bound("outlast", SECOND,
              f"No executor loses a shard in a failover (L1), and no call needs a manager. These cells run with lease.profile=lan: of a lease of "
              f"{LONG_LEASE:g} s at least {LONG_LEFT:.1f} s are left, a successor serves after {FAILOVER:g} s, and an attempt that had begun before "
              f"takes {LONG_ATTEMPT:g} s. One second for whatever the machine does besides."),
        Bound("follower", STORE_CALL + SECOND,
              "etcd keeps its leader. A manager's call to the dead member is given up after 1 s (store.request_timeout), plus 1 s."),
        Bound("lease", LEASE + SECOND,
              "lease.duration + 1 s. The last grant came before the fault, so that on the leader's clock the lease ends at most "
              "3 s after it (R5); L1 gives one second to all else."),
        Bound("unheard", 2 * LEASE + 1 + SECOND,
              "2 × lease.duration + a pass of 1 s + 1 s. The leader may hear it for a while, and stops granting once no grant was "
              "heard for a lease (R46)."),
        Bound("failover", FAILOVER - LEFT + ATTEMPT + SECOND,
              f"{FAILOVER:g} s until a successor serves (leader_lease_ttl 3 s, and 1 s for etcd to end the lease and for it to read "
              f"the state), less the {LEFT:g} s that each executor's lease has left at least (R11, R39), plus one attempt of "
              f"{ATTEMPT:g} s that may just have failed (R13), plus 1 s."),
        Bound("election", ELECTION + STORE_CALL + FAILOVER - LEFT + ATTEMPT + SECOND,
              "At worst etcd takes 2 s to elect a leader and the manager's call to the old one 1 s (store.request_timeout) to be "
              "given up, and the leading manager's lease is lost over it: then a failover as above."),
        Bound("caller", CALLER + SECOND,
              "The 2 s after which these callers give up an attempt and ask the other gateway, plus 1 s."),
        Bound("fault", AWAY + SECOND,
              "As long as the fault lasts (6 s), plus 1 s: no rule takes shards from an executor that keeps its lease."),
        Bound("world", 2 * STORE_CALL + SETTLE + 2 * LEASE + SECOND,
              "On top of the time that etcd (and, when it is restored, the managers) were away: the managers notice and join anew (two calls of 1 s), executors register "
              "anew (at most a lease: a manager that knows them by a backup waits for their old lease), the cold cluster settles for "
              "3 s (R33), storage's refusals raise the epochs with the next renewal (R40, at most a lease), plus 1 s."),
        Bound("disk", LEASE + SECOND,
              "The executor with the slow disk holds the oplogs' write lock for a few syncs of 0.2 s in each of its commits, and "
              "the others wait their turn for it. Nobody may be out for longer than a crash would take."),
        Bound("writes", 2 * STORE_CALL + SECOND,
              "Whoever writes is slow, which is seen while the operator has shards handed over (R25): each waits for the write that is under way and "
              "for its own, 1 s each at most, plus 1 s. These cells run with lease.profile=lan: with fast an attempt to renew "
              "lasts 0.5 s, and such a store takes longer to confirm the leader (R7)."),
        Bound("ride", SECOND,
              "Two witnesses or more extend every lease while no leader grants (W2), and no call needs a manager. One second for whatever the "
              "machine does besides."),
        Bound("polled", WITNESS_LEASE + POLL + SECOND,
              "witness.lease, 1 s for the leader's poll of the witnesses (W3), and 1 s for all else."),
        Bound("unheard, polled", 2 * WITNESS_LEASE + 1 + POLL + SECOND,
              "2 × witness.lease + a pass of 1 s + a poll of 1 s + 1 s. The leader and the witnesses may hear it for a while (R46, W3)."),
    )
}  # fmt: skip
# The bounds that witnesses replace.
WITNESSED = {"outlast": "ride", "failover": "ride", "election": "ride", "lease": "polled", "unheard": "unheard, polled"}
# After a fault is over: whoever was cut off may still be believed to hold a lease (R46), then its share moves back to it.
HEAL = 2 * LEASE + 1 + GRACE + SECOND

ROWS = {
    "crash": "`kill -9`; started again after 6 s. Column store: a member that follows.",
    "freeze": "`SIGSTOP` for 6 s, two leases, then `SIGCONT`.",
    "black-hole": "All packets of its host are dropped, both ways, for 6 s; every socket stays open.",
    "cut-out": "What its host sends is dropped, for 6 s.",
    "cut-in": "What its host is sent is dropped, for 6 s.",
    "slow-disk": "Each fsync and fdatasync takes 0.2 s longer, one after the other, for 6 s. Column store: the managers have "
    f"their default timeouts (`{'`, `'.join(DEFAULT_TIMEOUTS)}`).",
    "clock-step": "The wall clock steps an hour ahead, after 3 s two hours back, after 3 s an hour ahead.",
    "clock-rate": f"All its clocks run wrong by half of the allowance (here {ALLOWANCE:.0%}) for 3 s, then by all of it, in the "
    "direction that is dangerous for its part; then its counterpart is cut off for 6 s, so that a lease is decided by both clocks. No lease hangs "
    "on the clock of a standby or a gateway: they have no counterpart, and must do no harm.",
    "sleep": "The machine sleeps for 6 s: process stopped, packets dropped; on waking CLOCK_MONOTONIC has stood still, "
    "CLOCK_BOOTTIME has not.",
    "etcd-leader": "`kill -9` etcd's leader; started again after 6 s.",
    "store-wiped": "All members killed and started with empty folders.",
    "store-restored": "As in docs/operate/backup.md: managers stopped, members killed, a snapshot restored that is older than the last move "
    "of a shard, members and managers started. Executors live through it.",
    "listener-dead": "What arrives at its gRPC port is dropped for 6 s; the process lives and renews.",
    "overload": f"For 6 s, {FLOOD} calls under way at once at a process that takes {LIMIT} (`limits.calls`): at the leader, which has to ask "
    f"itself for the answers; at {FLOODED} agents of one executor; through one gateway. A standby says at once that it does not lead, and is asked "
    f"again. The store: etcd's own `check perf` with {CLIENTS} clients.",
}  # fmt: skip


class Cell:
    """One fault at one part: how it is done, and what is due then."""

    def __init__(self, row, column, fault, bound, moves=None, errors=None, heal=HEAL, new_world=False, deposes=False, timeouts=()):
        self.row, self.column, self.fault, self.bound = row, column, fault, BOUNDS[bound]
        # The cluster's lease.profile, and whether the fault costs a living manager the lead.
        self.profile, self.deposes = "lan" if bound in ("outlast", "writes") else "fast", deposes
        # How many shards may move at most (None: as many as must), why callers may see errors (None: none may).
        self.moves, self.errors, self.heal, self.new_world = moves, errors, heal, new_world
        self.timeouts, self.result = timeouts, None

    def expect_witnesses(self):
        """A plain lease is then four times witness.lease, so that a leader which waits for it breaks the bound."""
        self.profile, self.bound = "lan", BOUNDS[WITNESSED.get(self.bound.name, self.bound.name)]

    @property
    def name(self):
        return f"{self.row}/{self.column}"

    @property
    def settings(self):
        """Cells with the same settings share a cluster."""
        return self.profile, self.timeouts

    @property
    def writes(self):
        """Whether managers must write to the store, which they do not by themselves while no shard has to move."""
        return self.column in ("leader", "store")


def last(world, seconds=AWAY):
    """A fault lasts, and whatever the cell wants done meanwhile."""
    with world.meanwhile():
        time.sleep(seconds)


def crash(world, name):
    world.signal(name, signal.SIGKILL)
    last(world)
    world.start(name)


def freeze(world, name):
    world.freeze(name)
    last(world)
    world.wake(name)


def cut(*ways):
    def fault(world, name):
        world.network.cut(name, ways)
        last(world)
        world.network.heal(name)

    return fault


def slow_disk(world, name):
    before = world.controls[name].held()
    world.controls[name].slow(SYNC)
    last(world)
    world.controls[name].slow(0)
    if world.controls[name].held() == before:
        world.missed.append(f"{name} synced nothing while its disk was slow")


def must_read(world, name, clock):
    """A clock that the process has not read since it was changed was no fault."""
    if name in world.http:
        # A standby has no other use for the wall clock than the date of an answer.
        world.metric(name, "registrations", "")
    if not poll(lambda: world.controls[name].was_read(clock), patience=SECOND):
        world.missed.append(f"{name} did not read clock {clock} while it was wrong")


def clock_step(world, name):
    world.controls[name].change(REALTIME, jump=HOUR)
    time.sleep(AWAY / 2)
    must_read(world, name, REALTIME)
    world.controls[name].change(REALTIME, jump=-2 * HOUR)
    last(world, AWAY / 2)
    must_read(world, name, REALTIME)
    world.controls[name].change(REALTIME, jump=HOUR)


def clock_rate(sign, counterpart):
    def fault(world, name):
        other = counterpart(world, name)
        for rate in (ALLOWANCE / 2, ALLOWANCE):
            world.controls[name].pace(sign * rate)
            time.sleep(AWAY / 2)
            must_read(world, name, BOOTTIME if name in (*MANAGERS, *EXECUTORS) else MONOTONIC)
        if other:
            world.network.cut(other)
            last(world)
            world.network.heal(other)
        world.controls[name].pace(0)

    return fault


def sleep(world, name):
    world.network.cut(name)
    world.freeze(name)
    last(world)
    world.network.heal(name, met=any)  # who sleeps need not have anything to send
    world.wake(name, slept=True)
    must_read(world, name, MONOTONIC)


def listener_dead(world, name):
    world.network.drop(name, "INPUT", "-i", "net0", "-p", "tcp", "--dport", str(PORTS["executor"]))
    last(world)
    world.network.heal(name)


def store_wiped(world, name):
    """Says how long etcd was away."""
    began = time.monotonic()
    world.wipe()
    return time.monotonic() - began


def store_restored(world, name):
    snapshot = world.folder / f"snapshot-{world.worlds}.db"
    member = world.store.leader()
    run(*ETCDCTL, "--endpoints", world.store.client(member), "snapshot", "save", snapshot)
    # A life, and epochs, that the snapshot does not know.
    world.signal(EXECUTORS[1], signal.SIGTERM)
    world.start(EXECUTORS[1])
    wait_for("its share", lambda: world.settled(len(EXECUTORS)), pause=0.2)
    began = time.monotonic()
    # In the order of docs/operate/backup.md: not under running managers.
    for manager in MANAGERS:
        world.signal(manager, signal.SIGTERM)
    world.wipe(snapshot)
    for manager in MANAGERS:
        world.start(manager)
    return time.monotonic() - began


def must_run(world, flood):
    """A flood must last as long as it is meant to."""
    if flood.has_ended():
        world.missed.append(f"the flood ended before its time, with {flood.exit_code()}")


def must_refuse(world, name, refused):
    """Whoever takes every call is not overloaded."""
    if not refused:
        world.missed.append(f"{name} refused no call as OVERLOADED")


def agents_on(world, name):
    """Agents that live on one executor: answers say which shard they come from."""
    shards = {shard["shard"] for shard in wait_for("the shards", world.shares) if shard["owner"] == name}
    gateway = connect(world.http[GATEWAYS[0]])
    every = (f"flood-{number}" for number in itertools.count())
    there = (agent for agent in every if Probes.ask(gateway, agent, "get").shard in shards)
    return list(itertools.islice(there, FLOODED))


def flood_agents(target):
    """Far more calls than the part takes, at agents that are on it (executor) or through it (gateway)."""

    def fault(world, name):
        agents, words = target(world, name)
        lines, summary = world.folder / "flood.txt", world.folder / "flood.json"
        lines.write_text("".join(f"{agent}\n" for agent in agents))
        with open(summary, "wb") as out:
            load = world.spawn("flood", "shard-executor", "load", lines, "--per", "line", *words, "--concurrency", str(FLOOD), "--json",
                               "--repeat", "1000000", "--timeout", "60s", "--max-errors", "100000", stdout=out)  # fmt: skip
        last(world)
        must_run(world, load)
        for _ in range(2):  # the second time it does not wait for the calls under way
            world.signal("flood", signal.SIGINT)
            time.sleep(SECOND / 10)
        load.exit_code()
        must_refuse(world, name, json.loads(summary.read_bytes() or b"{}").get("retries_by_reason", {}).get("OVERLOADED"))

    return fault


def flood_calls(bounded):
    """Calls to a manager, pipelined by four threads, each with its share of the flood under way. Leaders have to ask themselves, which
    takes time and a place (`bounded`); a standby says at once that it does not lead."""

    def fault(world, name):
        over, connections = threading.Event(), []

        def keep_calling():
            while not over.is_set():
                try:
                    connection = Connection(world.network.address(name), PORTS["manager"], AWAY)
                    connections.append(connection)
                    while not over.is_set():
                        for _ in range(FLOOD // 4):
                            connection.begin(STATUS)
                        with contextlib.suppress(Refused):
                            connection.answer()
                except OSError:
                    time.sleep(0.05)

        threads = [threading.Thread(target=keep_calling, daemon=True) for _ in range(4)]
        for thread in threads:
            thread.start()
        last(world)
        over.set()
        for thread in threads:
            thread.join(2 * AWAY)
        if bounded:
            must_refuse(world, name, any(connection.overloaded for connection in connections))
        elif (heard := sum(connection.stream // 2 for connection in connections)) < 2 * FLOOD:
            world.missed.append(f"{name} heard only {heard} calls")

    return fault


def flood_store(world, name):
    command = [*ETCDCTL, "--endpoints", world.store.client(name), "check", "perf", "--load", "l"]
    # Linux shares the processors out by session. In a session of its own, `nice` would not hold the flood back.
    child = Child(world, "flood", command, own_session=False)
    last(world)
    must_run(world, child)
    child.kill()
    if (written := int(world.store.etcdctl("del", "--prefix", "/etcdctl-check-perf/"))) < CLIENTS:
        world.missed.append(f"etcd took only {written} writes of {CLIENTS} clients")


AT_GATEWAY = "Callers of a gateway that does not answer see their attempt fail; each repeats it at the other one, under its key."


def nobody(world, name):
    return None


def first_executor(world, name):
    return EXECUTORS[0]


def leading_manager(world, name):
    return world.leader()


def cells(on):
    """Every cell there is `on` a store, in the order of the table. On PostgreSQL, those that fault a manager."""
    made = []

    def row(name, fault, **columns):
        for column in COLUMNS:
            if column in columns:
                bound, *more = columns[column]
                options = more[0] if more else {}
                made.append(Cell(name, column, options.pop("fault", fault), bound, **options))

    still, calling = {"moves": 0}, {"moves": 0, "errors": AT_GATEWAY}
    deposed = still | {"deposes": True}
    parts = {"leader": ("outlast", deposed), "standby": ("none", still), "executor": ("lease",), "gateway": ("caller", calling)}
    store = {"store": ("election", still)}
    row("crash", crash, **parts | {"leader": ("outlast", still)}, store=("follower", still))
    row("freeze", freeze, **parts, **store)
    row("black-hole", cut("in", "out"), **parts, **store)
    row("cut-out", cut("out"), **parts, **store)
    row("cut-in", cut("in"), **parts | {"executor": ("unheard",)}, **store)
    row("slow-disk", slow_disk, executor=("disk", still), store=("writes", still | {"timeouts": DEFAULT_TIMEOUTS}))
    row("clock-step", clock_step, leader=("outlast", still), **{column: ("none", still) for column in COLUMNS[1:]})
    row("clock-rate", clock_rate(1, nobody), standby=("none", still), gateway=("none", still),
        leader=("lease", {"fault": clock_rate(1, first_executor)}),
        executor=("lease", {"fault": clock_rate(-1, lambda world, name: name)}),
        store=("failover", {"fault": clock_rate(1, leading_manager), "moves": 0}))  # fmt: skip
    row("sleep", sleep, **parts, **store)
    row("etcd-leader", crash, **store)
    row("store-wiped", store_wiped, store=("world", {"new_world": True}))
    row("store-restored", store_restored, store=("world", {"new_world": True, "heal": HEAL + TTL}))
    row("listener-dead", listener_dead, executor=("fault",))
    row("overload", flood_calls(True), leader=("writes", still), standby=("none", still | {"fault": flood_calls(False)}),
        executor=("fault", still | {"fault": flood_agents(lambda world, name: (agents_on(world, name), ("--manager", world.manager_grpc)))}),
        gateway=("fault", still | {
            "fault": flood_agents(lambda world, name: (map("flood-{}".format, range(FLOODED)), ("--gateway", world.gateways[name]))),
            "errors": "A gateway that has all the calls it takes refuses further ones with 429 OVERLOADED; callers repeat."}),
        store=("fault", still | {"fault": flood_store}))  # fmt: skip
    return [cell for cell in made if on is Etcd or cell.column in ("leader", "standby")]
