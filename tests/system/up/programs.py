"""The applications that these tests run, and how to call them."""

from pathlib import Path

from xxhash import xxh3_64_intdigest

from testbed.calls import call
from testbed.clusters.units import PARTS
from testbed.paths import BIN, NODE, PYTHON
from testbed.ports import free_port

SOURCE = Path(__file__).resolve().with_name("app.py")
# The end of a command line of `up` or `dev`.
APP = ("--", PYTHON, SOURCE)
KEY = ("--key", "path:/visits/{key}")
# By language: the command, and the path before a visitor's name.
VISITS = {
    "python": (APP, "/visits"),
    "node": (("--", NODE, SOURCE.with_suffix(".mjs")), "/visits"),
    "rust": (("--", BIN / "examples/visits-up"), ""),
}
# By language: a command that has `/visits/NAME` and `/hang/HOW`.
HANGING = {"python": APP, "node": VISITS["node"][0], "rust": ("--", BIN / "examples/hanging-app")}
# By language: the manual's recurring job.
JOB = {
    "python": ("--", PYTHON, SOURCE.with_name("job.py")),
    "node": ("--", NODE, SOURCE.with_name("job.mjs")),
    "rust": ("--", BIN / "examples/up-job"),
}
# By language: methods and tasks that do as they are told.
CROWD = {
    "python": ("--", PYTHON, SOURCE.with_name("crowd.py")),
    "node": ("--", NODE, SOURCE.with_name("crowd.mjs")),
    "rust": ("--", BIN / "examples/up-crowd"),
}
# By language: blocks and a live object that end as they are told.
STEPS = {
    "python": ("--", PYTHON, SOURCE.with_name("steps.py")),
    "node": ("--", NODE, SOURCE.with_name("steps.mjs")),
    "rust": ("--", BIN / "examples/up-steps"),
}
# By language: bursts of slow steps.
BURSTS = {
    "python": ("--", PYTHON, SOURCE.with_name("bursts.py")),
    "node": ("--", NODE, SOURCE.with_name("bursts.mjs")),
    "rust": ("--", BIN / "examples/up-bursts"),
}


def listed(count):
    """The variables of so many listed units."""
    ports = [free_port(len(PARTS)) for _ in range(count)]
    peers = ",".join(f"127.0.0.1:{it}" for it in ports)
    return [{"LEASEHOLD_PEERS": peers, "LEASEHOLD_CLUSTER_PORT": it, "LEASEHOLD_STOP_WITHIN": "5s"} for it in ports]


def visit(address, name):
    return call(address, f"GET /visits/{name}").value["visits"]


def about(unit, path="/about", **headers):
    return call(unit.public, f"GET {path}", **headers).value


def key_in(shards, count):
    """A key of one of these shards, of so many."""
    keys = (f"key-{number}" for number in range(100 * count))
    return next(key for key in keys if xxh3_64_intdigest(key.encode()) % count in shards)


def key_of(units, unit):
    shards = {it["shard"] for it in units.assignments() if it["address"] == unit.address("application")}
    return key_in(shards, units.shards)
