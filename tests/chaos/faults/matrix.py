"""Break one part of a cluster after the other, in every way there is a row for, under load; nothing may come out wrong.

A store, three managers, three executors that share one folder of oplogs, and two gateways run on hosts of
their own, in network namespaces; clocks and disks are driven by a preloaded library. `target/faults.md` is this script's own
account (`--write`). Exit code 0: in every cell no invariant was violated, no shard was without service for longer than its
bound, callers saw an error only where the cell says why, and the cluster healed. Needs root, ip, iptables, cc, and
etcd or PostgreSQL 15. On PostgreSQL the columns leader and standby are run, and the account is `target/faults-postgres.md`.
With `--witnesses` the managers are witnesses, and the account's name ends in `-witnesses.md`.
"""

import contextlib
import datetime
import os
import platform
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

from chaos.faults.cells import BOUNDS, CALLER, COLUMNS, HEAL, ROWS, cells
from chaos.faults.history import HISTORIES
from chaos.faults.watch import Callers, LateOrder, Watch, prove
from chaos.faults.world import ALLOWANCE, EXECUTORS, WITNESS_LEASE, World
from testbed.checks import BEGAN, Failed, say
from testbed.clusters.standbys import GATEWAYS, MANAGERS, STORES
from testbed.paths import ROOT
from testbed.priority import high_priority
from testbed.script import FAILURES, arguments, exit_on_signals
from testbed.stores.etcd import MEMBERS
from testbed.waiting import allow, wait_for
from testbed.workloads.story import BUSY, Story

WHOLE = 2400.0  # for everything; on two idle cores it takes about ten minutes
LOOKS = 2  # how often per second each executor must say what it admits; on an idle machine it is 20
SILENCING = ("crash", "freeze", "sleep")  # while these last, whoever they are done to says nothing
QUIET = 1.5  # for so long after healing no shard may move
DISTINCT, WORDS = 40, 200  # the text whose words are counted; a pass through it takes about a second
TARGET = ROOT / "target"
DOCUMENTS = {"etcd": "faults", "postgres": "faults-postgres"}
NOT_RUN = {
    "slow-disk": "A manager (its state is in etcd) and a gateway keep nothing on a disk.",
    "etcd-leader": "A fault of the store.",
    "store-wiped": "A fault of the store.",
    "store-restored": "A fault of the store.",
    "listener-dead": "An executor is the one that others must reach while it is alive by its own calls. A manager whose port is dead "
    "answers no renewal, as in `cut-in`; a gateway's callers go to the other one.",
}


class Result:
    """What a cell came to."""

    def __init__(self):
        self.violations, self.failures = [], []
        self.unserved = self.bound = self.healed = 0.0
        self.errors, self.moves = 0, 0
        self.asked = None  # from when until when shards moved because an operator wanted it

    @property
    def passed(self):
        return not self.violations and not self.failures

    def text(self):
        verdict = "" if self.passed else " **FAILED**"
        return f"{len(self.violations)} · {self.unserved:.2f} of {self.bound:.2f} s · {self.errors}{verdict}"


class Matrix(Story):
    """The cells one after the other, on one cluster for as long as it heals."""

    def __init__(self, world, options):
        options.text = str(world.folder / "text")
        letters = random.Random(1)
        some = ["".join(letters.choices("abcdefghijklmnopqrstuvwxyz", k=7)) for _ in range(DISTINCT)]
        Path(options.text).write_text("\n".join(letters.choices(some, k=WORDS)) + "\n")
        super().__init__(world, options)
        self.world, self.probes = world, Callers(world)
        self.watch, self.history = Watch(world), HISTORIES[type(world.store)](world.store)
        self.expected = self.words()
        self.judged = 0, 0  # how many of the violations that callers and the watch saw belong to a cell

    def begin(self):
        prove()
        say(f"starting {self.world.store.description}, three managers, three executors and two gateways in {self.world.folder}")
        self.world.start_all()
        wait_for("every shard to be owned", lambda: self.world.settled(len(EXECUTORS)), pause=0.2)
        self.probes.find()
        self.probes.start()
        self.watch.start()

    def part(self, cell):
        """Who is faulted."""
        if cell.column == "executor":
            return EXECUTORS[0]
        if cell.column == "gateway":
            return GATEWAYS[0]
        if cell.column == "store":
            leader = wait_for("etcd's leader", self.world.store.leader)
            return next(each for each in MEMBERS if each != leader) if cell.row == "crash" else leader
        leader = wait_for("a leader", self.world.leader)
        return leader if cell.column == "leader" else next(each for each in MANAGERS if each != leader)

    def run_cell(self, cell):
        """Does it, and judges it. Fails if the cluster does not come back."""
        cell.result = result = Result()
        name = self.part(cell)
        met = len(self.probes.met)
        self.probes.go_home(CALLER if cell.column == "gateway" else 30.0)
        home = time.monotonic()
        self.load.start(repeat=1_000_000)
        # Calls that began before, with more patience, are to be over.
        wait_for("every shard to answer", lambda: self.probes.all_since(home))
        if cell.new_world:
            self.watch.renew(strict=False)
        result.violations += self.history.check()
        written = self.history.writes
        order = LateOrder(self.world, name, EXECUTORS[1]) if cell.deposes else None
        self.world.meanwhile = lambda: self.meanwhile(cell, order)
        begun, asked = time.monotonic(), self.watch.asked.copy()
        say(f"{cell.name} at {name} ...")
        outage = cell.fault(self.world, name) or 0.0
        over = time.monotonic()
        if order and order.carried_out():
            result.violations.append(f"{name} took an order after it had lost the lead")
        result.failures += self.world.missed
        self.world.missed.clear()
        self.listen(result, self.watch.asked - asked, over - begun, name if cell.row in SILENCING else None)
        asked = self.watch.asked.copy()
        result.bound = cell.bound.seconds + outage + BUSY
        self.heal(cell, over)
        result.healed = time.monotonic() - over
        if cell.new_world:
            self.watch.renew(strict=True)
            self.history.renew()
            written = 0
        self.stays(result)
        self.account(result, begun, time.monotonic())
        self.finish_load(self.expected)
        result.violations += self.seen() + self.history.check()
        if cell.writes and self.history.writes == written:
            result.failures.append("no manager wrote anything: there was nothing to compare")
        result.errors = len(self.probes.met) - met
        self.listen(result, self.watch.asked - asked, time.monotonic() - over)
        self.judge(cell, [seen for seen in self.probes.met[met:] if not (cell.errors and seen[0] == name)])

    @contextlib.contextmanager
    def meanwhile(self, cell, order):
        """Around the time that a fault lasts. Then, before it is over, whoever leads has to write: an operator drains an executor, and
        lets it stay after all. Where shards move for the fault's sake there are writes enough."""
        if order:
            order.give()
        yield
        if not cell.writes or cell.moves is None:
            return
        begun, name = time.monotonic(), EXECUTORS[-1]
        wait_for("a leader to drain an executor", lambda: self.world.drain(name))
        wait_for("it to have no shard", lambda: self.world.owned(name) == 0)
        wait_for("a leader to let it stay", lambda: self.world.drain(name, "undrain"))
        wait_for("it to have its share", lambda: self.world.settled(len(EXECUTORS)))
        self.probes.await_answers()
        cell.result.asked = begun, time.monotonic()

    def account(self, result, begun, ended):
        """How long callers waited, and what moved for the fault's sake: apart from what did because an operator wanted it."""
        result.unserved, result.moves = self.probes.between(begun, ended)
        if not result.asked:
            return
        _, moved = self.probes.between(*result.asked)
        result.moves -= moved
        # Its share goes, and as many come back.
        if moved > (most := 2 * -(-self.world.shards // len(EXECUTORS))):
            result.failures.append(f"{moved} shards moved as an executor was drained and stayed, not {most}")

    @staticmethod
    def listen(result, told, span, silent=None):
        """Every executor must have said often enough what it admits: S1 is judged by that."""
        for executor in EXECUTORS:
            if executor != silent and told[executor] < LOOKS * span:
                result.failures.append(f"{executor} said only {told[executor]} times in {span:.0f} s what it admits")

    def seen(self):
        """The violations that belong to no cell yet."""
        probes, watch = self.judged
        self.judged = len(self.probes.broken), len(self.watch.broken)
        return self.probes.broken[probes : self.judged[0]] + self.watch.broken[watch : self.judged[1]]

    def heal(self, cell, over):
        patience = cell.heal + BUSY
        self.world.store.wait_until_healthy()
        wait_for("the cluster to be whole", lambda: self.world.settled(len(EXECUTORS)), pause=0.2)
        if (took := time.monotonic() - over) > patience + (cell.bound.seconds if cell.new_world else 0):
            cell.result.failures.append(f"healed only after {took:.1f} s, not {patience:.1f} s")
        self.probes.await_answers()

    def stays(self, result):
        """Whole, nothing moves any more."""
        before = wait_for("the shards", self.world.shares)
        time.sleep(QUIET)
        if (after := wait_for("the shards", self.world.shares)) != before:
            result.failures.append(f"shards moved after it had healed: {before} became {after}")

    def judge(self, cell, unexplained):
        result = cell.result
        if result.unserved > result.bound:
            result.failures.append(f"a shard was not served for {result.unserved:.2f} s, not {result.bound:.2f} s")
        if unexplained:
            result.failures.append(f"callers saw {len(unexplained)} errors, such as {unexplained[0]}")
        if cell.moves is not None and result.moves > cell.moves:
            result.failures.append(f"{result.moves} shards moved, and none had to")
        verdict = "ok" if result.passed else f"FAILED: {'; '.join(result.violations + result.failures)}"
        say(f"{cell.name}: {result.text()}; {result.moves} moves, healed after {result.healed:.1f} s: {verdict}")

    def end(self):
        self.probes.stopped.set()
        self.watch.stop()

    def check_oplogs(self):
        """The fence's own promises, from the store of the oplogs."""
        ended = self.world.attempt("shard-executor", "oplog", "check", "--url", "sqlite:oplogs")
        say(f"oplog check: {(ended.stdout + ended.stderr).strip()}")
        if ended.returncode:
            raise Failed(f"oplog check ended with {ended.returncode}")


def parsed():
    parser = arguments(__doc__)
    parser.add_argument("--store", choices=STORES, default="etcd", help="where the managers keep their state")
    parser.add_argument("--witnesses", action="store_true", help="make the managers witnesses")
    parser.add_argument("--shards", type=int, default=12, help="how many shards the cluster has, and probes")
    parser.add_argument("--concurrency", type=int, default=4, help="how many calls the load has under way at once")
    parser.add_argument("--only", metavar="ROW/COLUMN,…", help="these cells alone; a row or a column alone is all of it")
    parser.add_argument("--keep", action="store_true", help="keep the folder with logs and data even if all is well")
    parser.add_argument("--write", action="store_true", help="write the account in target/, when every cell was run")
    return parser, parser.parse_args()


def chosen(parser, options):
    """The cells to run."""
    every = cells(STORES[options.store])
    if options.witnesses:
        for cell in every:
            cell.expect_witnesses()
    if not options.only:
        return every
    if options.write:
        parser.error("--write writes the whole matrix: leave --only away")
    wanted = options.only.split(",")
    known = {word for cell in every for word in (cell.name, cell.row, cell.column)}
    if unknown := [word for word in wanted if word not in known]:
        rows, columns = map(", ".join, axes(every))
        parser.error(f"--only: there is no {unknown[0]} on {options.store}; rows are {rows}, columns {columns}")
    return [cell for cell in every if {cell.name, cell.row, cell.column} & set(wanted)]


def axes(every):
    """The rows and the columns that have one of these cells."""
    rows, columns = {cell.row for cell in every}, {cell.column for cell in every}
    return [row for row in ROWS if row in rows], [column for column in COLUMNS if column in columns]


def table(store, run):
    """As markdown, with a footnote for each thing that needs one."""
    notes, by_name, there = [], {cell.name: cell for cell in run}, {cell.name for cell in cells(store)}
    rows, columns = axes(cells(store))

    def note(text):
        if text not in notes:
            notes.append(text)
        return f"[^{notes.index(text) + 1}]"

    lines = [f"| fault | {' | '.join(columns)} |", f"| --- | {' | '.join('---' for _ in columns)} |"]
    for row in rows:
        texts = []
        for column in columns:
            cell = by_name.get(f"{row}/{column}")
            if cell and cell.result:
                texts.append(cell.result.text() + (note(cell.errors) if cell.errors and cell.result.errors else ""))
            else:
                texts.append("not run" if f"{row}/{column}" in there else f"-{note(NOT_RUN[row])}")
        lines.append(f"| `{row}` | {' | '.join(texts)} |")
    return "\n".join(lines), "\n".join(f"[^{number}]: {text}" for number, text in enumerate(notes, 1))


def machine():
    cpus = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(":")[2].strip() for line in cpus if line.startswith("model name")), "?")
    memory = int(Path("/proc/meminfo").read_text().split()[1]) // 1024
    return f"{os.cpu_count()} × {model}, {memory} MiB, Linux {platform.release()}"


def document(options, run, loads, counts):
    """The account of a whole run."""
    store = STORES[options.store]
    leases = "`lease.profile=fast` (a lease of 3 s; `lan` for the bounds `outlast` and `writes`)"
    if options.witnesses:
        leases = f"three witnesses, `witness.lease={WITNESS_LEASE:g}s`, `lease.profile=lan`"
    filled, notes = table(store, run)
    took = time.monotonic() - BEGAN
    rows = "\n".join(f"| `{row}` | {ROWS[row]} |" for row in axes(run)[0])
    bounds = "\n".join(
        f"| {bound.name} | {bound.seconds:.2f} s | {bound.why} | {', '.join(f'`{c.name}`' for c in run if c.bound is bound)} |"
        for bound in BOUNDS.values()
        if any(cell.bound is bound for cell in run)
    )
    return f"""# The fault matrix

<!-- Written by `make trial NAME=faults`, whole. To change it, edit the scripts in tests/chaos/faults. -->

`make trial NAME=faults` starts {store.description}, three managers, three executors on one folder of oplogs and two gateways, each on a host of its own (network
namespaces), breaks one part after the other, and writes this page. A cell is: **violations · the longest that any shard was not served, of its bound · errors that callers
saw**. A dash says why there is nothing to break.

{datetime.date.today()}, {machine()}. {len(run)} cells in {took / 60:.0f} minutes, debug build (its transport optimised); {counts}. Load average {loads[0]:.1f} when it began and {loads[1]:.1f} at its end: on
two processors, anything well above 2 means that the machine had other work, and the figures are from a busy machine.

{filled}

{notes}

## What is checked in each cell
| what | how |
| --- | --- |
| no acknowledged write lost or doubled | A caller per shard increments a counter through a gateway, every 0.15 s; the value must be the number of answered calls, each time. `shard-executor load` counts the words of a text meanwhile, to the end of a pass; the counts must be those of `tr`, `sort`, `uniq -c`. |
| one executor per shard (S1, S2) | Every executor is asked 20 times a second, on its own host, what its fence admits (`Inspect`), and a cell fails if one that is not itself dead, frozen or asleep answered less than twice a second. No shard may be admitted by two at once, none at a lower epoch after a higher one was seen, no epoch by two lives. |
| the fault | A cell fails if its fault was none: no packet was dropped, no wrong clock read, no sync held up, no call refused as `OVERLOADED`. |
| one leader's writes | From {HISTORIES[store].source}: of the writes in their order, neither leadership nor revision goes back, and no revision is written twice. In the columns leader and store there must be some: before the fault is over, an operator drains an executor and lets it stay after all. That moves its share and as many back, which are not counted as the fault's, within the cell's bound. A leader that lives through the loss of its lead is given an order meanwhile, which it must not carry out. |
| not served | The longest time from one answered increment of a shard to its next, pauses included. |
| callers' errors | An attempt that ended without an answer, or with a refusal. It is repeated at the other gateway under its idempotency key. |
| healing | Every executor registered, every shard owned and answering, none with two shards more than another, within {HEAL + BUSY:g} s after the fault (in a new world, and its bound); then no shard moves for {QUIET} s. |
| the fence (S6) | At the end `shard-executor oplog check` reads the oplogs. |

In the rows `store-wiped` and `store-restored` an executor of the old world may *admit* for up to a lease beside its successor, and not write (docs/start/concepts.md); there the counters, the counts and the oplogs are what must be right.

## The rows
| row | what is done |
| --- | --- |
{rows}

In the columns leader and store an operator asks for that drain after these times, and a fault lasts until it is carried out and taken back. Where shards move for the fault's
own sake, managers write enough without it.

Clocks and disks are those of one process: `tests/chaos/faults/preload.c` takes the place of the vDSO's `clock_gettime` in it and holds its fsync calls. The machine's own clock is not touched.

## The bounds
To each, {BUSY:g} s is added for the pause between two probes and for a machine with other work. All follow from {leases}, `lease.allowance={ALLOWANCE:.0%}`,
`leadership.leader_lease_ttl=3s`, `store.request_timeout=1s`, `executor.handoff_grace=1s`.

| bound | seconds | why | cells |
| --- | --- | --- | --- |
{bounds}
"""


def run_all(options, run):
    """Every cell, on a fresh cluster after one that did not heal; whether all is well, and what was counted."""
    left, well, probed, asked = sorted(run, key=lambda cell: cell.settings), True, 0, 0
    while left:
        before = len(left)
        folder = tempfile.mkdtemp(prefix="leasehold-faults-")
        world = matrix = None
        keep = True
        try:
            first = left[0]
            world = World(options, folder, STORES[options.store], first.profile, options.witnesses)
            world.manager_settings += first.timeouts
            matrix = Matrix(world, options)
            matrix.begin()
            while left and left[0].settings == first.settings:
                matrix.run_cell(left.pop(0))
            matrix.probes.stop()
            matrix.check_oplogs()
            if late := matrix.seen():
                raise Failed(f"after the last cell: {late[0]}")
            keep = options.keep or not all(cell.result.passed for cell in run if cell.result)
        except (*FAILURES, ValueError, KeyError) as error:
            well = False
            say(f"FAILED: {error!r}")
            if begun := [cell for cell in run if cell.result]:
                begun[-1].result.failures.append(str(error))
                begun[-1].result.violations += matrix.seen() if matrix else []
            if len(left) == before:
                break  # no cluster comes up any more
        except SystemExit:
            keep = False
            raise
        finally:
            if matrix:
                matrix.end()
                probed += sum(matrix.probes.counted.values())
                asked += sum(matrix.watch.asked.values())
            if world:
                world.end()
            if keep:
                print(f"logs and data are kept in {folder}", flush=True)
            else:
                shutil.rmtree(folder, ignore_errors=True)
    return well, f"{probed} calls of the probes and {asked} questions to executors were answered"


def main():
    parser, options = parsed()
    run = chosen(parser, options)
    print(f"{len(run)} cells", flush=True)
    exit_on_signals()
    allow(WHOLE)
    before = os.getloadavg()[0]
    well, counts = run_all(options, run)
    print("\n" + "\n\n".join(table(STORES[options.store], run)), flush=True)
    if options.write:
        TARGET.mkdir(exist_ok=True)
        account = TARGET / f"{DOCUMENTS[options.store]}{'-witnesses' if options.witnesses else ''}.md"
        account.write_text(document(options, run, (before, os.getloadavg()[0]), counts))
    failed = [cell for cell in run if not (cell.result and cell.result.passed)]
    for cell in failed:
        why = cell.result.violations + cell.result.failures if cell.result else ["not run"]
        print(f"{cell.name}: {'; '.join(why)}", flush=True)
    if failed or not well:
        say(f"FAILED: {len(failed)} of {len(run)} cells")
        return 1
    say(f"{len(run)} cells: no violation, everything within its bound")
    return 0


if __name__ == "__main__":
    with high_priority():
        sys.exit(main())
