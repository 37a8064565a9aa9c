"""Flags, variables and `--show`."""

import json
import re
import signal

import pytest

from system.up.programs import APP, VISITS, about, visit
from testbed.calls import call, passes
from testbed.clusters.units import LocalUnits
from testbed.paths import ROOT
from testbed.ports import free_port, unused_address

MANUAL = (ROOT / "docs/deploy/units.md").read_text()
# The keys that follow from the flags, and from the secret.
DERIVED = re.compile(r"cluster\.name|store\.url|listen\..*|.*token_file|leadership\.address|.*\.managers|route\.stop_grace")


@pytest.fixture
def offline(folder):
    """Units whose database refuses connections."""
    reserved, address = unused_address()
    with reserved, LocalUnits(folder, f"postgres://app@{address}/shop") as units:
        yield units


def shown(units, *words, **variables):
    """The value and the source of each key."""
    unit = units.up("show", "--show", "--json", *words, **variables)
    assert unit.exit_code() == 0, unit.output()
    printed = re.sub(r"(?m)^warning: .*", "", unit.output())
    return {it["key"]: (it["value"], it["source"]) for it in json.loads(printed)}


def section(heading):
    return MANUAL.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def test_u1_the_application_gets_a_port_of_its_own_and_joins_without_arguments(pair):
    a, b = pair.units.values()
    variables = about(a)["variables"]
    assert f"{variables['HOST']}:{variables['PORT']}" == a.address("application") != a.public
    assert variables["LEASEHOLD_EXECUTOR"] == str(pair.bin / "shard-executor")
    assert [visit(it.public, "ann") for it in (a, b, a)] == [1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("language", ["node", "rust"])
def test_u1_join_needs_no_arguments_in_the_other_languages(units, language):
    command, prefix = VISITS[language]
    both = [units.up(name, "--key", f"path:{prefix}/{{key}}", *command) for name in "ab"]
    assert [call(it.await_ready().public, f"GET {prefix}/ann").value["visits"] for it in both] == [1, 2]
    for unit in both:
        unit.signal(signal.SIGTERM)
    assert [it.exit_code() for it in both] == [0, 0]


def test_u1_each_flag_has_the_variable_that_the_manual_names(offline):
    unit = offline.up("help", "--help")
    assert unit.exit_code() == 0
    helps = dict(re.findall(r"(?ms)^ +(--[a-z-]+)(.*?)(?=^ +-|\Z)", unit.output()))
    flags = helps.keys() - {"--show", "--json", "--set", "--config", "--log", "--log-format"}
    named = {flag: "LEASEHOLD_" + flag[2:].upper().replace("-", "_") for flag in flags} | {"--port": "PORT"}
    assert all(f"`{named[flag]}` for `{flag}`" in " ".join(MANUAL.split()) for flag in ("--state-dir", "--port"))
    assert {flag: name for flag, name in named.items() if name not in helps[flag]} == {}


def test_u1_a_flag_beats_its_variable_and_leasehold_store_beats_database_url(offline):
    other = "postgres://app:hunter2@127.0.0.1:1/other"
    assert "other" not in shown(offline, DATABASE_URL=other)["store.url"][0]
    url = shown(offline, DATABASE_URL=other, LEASEHOLD_STORE=None)["store.url"][0]
    assert "other" in url and "hunter2" not in url
    assert shown(offline, LEASEHOLD_NAME="x")["cluster.name"] == ("x", "LEASEHOLD_NAME")
    assert shown(offline, "--name", "y", LEASEHOLD_NAME="x")["cluster.name"] == ("y", "flag")
    assert shown(offline, LEASEHOLD_KEY="query:a,query:b")["route.key"][1] == "LEASEHOLD_KEY"


def test_u1_set_config_and_variables_reach_the_keys_of_manager_and_gateway(offline):
    (file := offline.folder / "up.toml").write_text("route.trust_key_header = true\nrebalance.max_moves_per_pass = 7\n")
    words = ("--config", file, "--set", "lease.profile=wan", "--set", "route.call_deadline=9s", *APP)
    settings = shown(offline, *words, LEASEHOLD__LEADERSHIP__LEADER_LEASE_TTL="8s")
    expected = {
        "route.trust_key_header": "true",
        "rebalance.max_moves_per_pass": "7",
        "lease.profile": "wan",
        "route.call_deadline": "9s",
        "leadership.leader_lease_ttl": "8s",
    }
    assert {key: settings[key][0] for key in expected} == expected
    assert "up.toml" in settings["route.trust_key_header"][1]


@pytest.mark.parametrize(
    ("setting", "times"),
    [
        ("cluster.shard_count=5", ["9s", "4s", "2s"]),
        ("lease.duration=5s", ["5s", "2s", "1s"]),
        ("lease.duration=12s", ["12s", "5s", "2s"]),
        ("lease.profile=fast", ["3s", "2s", "1s"]),
        ("lease.profile=wan", ["60s", "5s", "2s"]),
        ("leadership.leader_lease_ttl=6s", ["9s", "6s", "2s"]),
        ("leadership.leader_lease_ttl=2s", ["9s", "2s", "1s"]),
        ("store.request_timeout=2500ms", ["9s", "5s", "2500ms"]),
    ],
)
def test_the_lease_is_9_s_and_the_times_that_are_not_set_follow_those_that_are(offline, setting, times):
    settings = shown(offline, "--set", setting)
    assert [settings[key][0] for key in ("lease.duration", "leadership.leader_lease_ttl", "store.request_timeout")] == times


def test_u1_an_empty_variable_is_not_set(offline):
    names = re.findall(r"\[env:\s+(\w+)", offline.attempt("shard-manager", "up", "--help").stdout)
    empty = dict.fromkeys([*names, "LEASEHOLD_SECRET", "LEASEHOLD__LEASE__PROFILE"], "")
    settings = shown(offline, "--name", "shop", "--address", "127.0.0.1", **empty, DATABASE_URL=offline.store)
    assert settings["lease.profile"][0] == "lan"
    assert settings["up.public"][0].endswith(":8080")


@pytest.mark.parametrize("name", [None, ""], ids=["unset", "empty"])
@pytest.mark.parametrize("flags", [(), ("--worker",), ("--show",)], ids=str)
def test_a9_a_unit_without_a_name_does_not_start(offline: LocalUnits, name: str | None, flags: tuple[str, ...]) -> None:
    unit = offline.up("a", *flags, "--", "touch", "started", LEASEHOLD_NAME=name)
    assert "--name leasehold" in unit.refusal(78)
    assert not (offline.folder / "started").exists()


@pytest.mark.parametrize("flag", ["--name=leasehold", "--set=cluster.name=leasehold"])
def test_a9_the_former_default_is_a_name_like_any_other(offline: LocalUnits, flag: str) -> None:
    assert shown(offline, flag, LEASEHOLD_NAME=None)["cluster.name"][0] == "leasehold"


@pytest.mark.parametrize(("open_files", "places"), [("1024:1024", "384"), ("1024:10000", "4488")])
def test_f11_the_public_port_has_as_many_places_as_the_hard_limit_of_open_files_allows(offline, open_files, places):
    offline.launcher = lambda _: ["prlimit", f"--nofile={open_files}"]
    settings = shown(offline)
    assert (settings["up.connections"][0], settings["limits.connections"][0]) == (places, "4096")
    assert shown(offline, "--set=limits.connections=30000")["up.connections"][0] == "30000"


def test_a6_a_unit_has_a_demotion_time_with_and_without_peers(offline):
    assert shown(offline)["leadership.demotion_time"][0] == "30s"
    assert shown(offline, "--peers", "127.0.0.1")["leadership.demotion_time"][0] == "30s"
    assert shown(offline, "--set=leadership.demotion_time=20s")["leadership.demotion_time"][0] == "20s"


@pytest.mark.slow
def test_u1_what_is_set_takes_effect_in_a_running_unit(units):
    http = f"127.0.0.1:{free_port()}"
    settings = ("cluster.shard_count=5", f"listen.http={http}", "route.trust_key_header=true")
    unit = units.up("a", *(f"--set={it}" for it in settings), *APP).await_ready()
    assert (units.report("status")["shard_count"], passes(http, "/leaderz")) == (5, True)
    assert about(unit, Leasehold_Key="chosen")["key"] == "chosen"


@pytest.mark.parametrize(
    ("words", "variables", "named"),
    [
        ((), {"LEASEHOLD_STORE": None}, "DATABASE_URL"),
        (("--store", "sqlite:shop.db"), {}, "PostgreSQL"),
        ((), {"LEASEHOLD_STORE": None, "DATABASE_URL": "mysql:///shop"}, "another scheme"),
        (("--stop-within", "1s"), {}, "--stop-within"),
        (("--peers", "127.0.0.1:1,127.0.0.1:2"), {}, "--peers"),
        (("--once",), {}, "--worker"),
        (("--health-path", "up"), {}, "--health-path"),
        (("--key", "somewhere"), {}, "key"),
        (("--set", "route.nothing=1"), {}, "route.nothing"),
        (("--cluster-port", "65535"), {}, "--cluster-port"),
        ((), {"LEASEHOLD_SECRET": "short"}, "LEASEHOLD_SECRET"),
        ((), {"PORT": "99999"}, "99999"),
    ],
)
def test_u1_a_bad_setting_is_named_and_starts_nothing(offline, words, variables, named):
    unit = offline.up("a", *words, "--", "touch", "started", **variables)
    assert unit.exit_code() in (64, 78) and named in unit.output()
    assert not (offline.folder / "started").exists()


def test_u2_the_settings_of_up_are_those_of_the_manual(offline):
    def of_profile(*words):
        profile = {key: value for key, (value, source) in shown(offline, *words).items() if source == "profile up"}
        return {key: value for key, value in profile.items() if not DERIVED.fullmatch(key)}

    listed = dict(re.findall(r"(?m)^\| `([\w.]+)` \| `(.*?)` \|", section("Settings of `up`")))
    peers = ("--peers", "127.0.0.1:1", "--cluster-port", 1)
    assert listed and of_profile() == of_profile(*peers) == listed
    assert "127.0.0.1:1" in shown(offline, *peers)["witness.managers"][0]
