"""Flags and variables as people type them, and as Windows saves them."""

import json
import re
from collections.abc import Iterator
from subprocess import CompletedProcess, run

import pytest

from testbed.clusters.units import LocalUnits
from testbed.paths import BIN
from testbed.ports import unused_address
from testbed.waiting import PATIENCE

SHOW = "shard-manager up --show --json"
VALUES = {
    "PORT": "9000",
    "LEASEHOLD_NAME": "shop",
    "LEASEHOLD_KEY": "query:a,query:b",
    "LEASEHOLD_CLUSTER_PORT": "9100",
    "LEASEHOLD_PEERS": "127.0.0.1",
    "LEASEHOLD_STATE_DIR": "state",
    "LEASEHOLD_STOP_WITHIN": "40s",
    "LEASEHOLD_COPIES": "2",
    "LEASEHOLD_HEALTH_PATH": "/up",
    "LEASEHOLD_LOG": "warn",
    "LEASEHOLD_STORE": "",
    "LEASEHOLD_SECRET": "",
    "LEASEHOLD_CONFIG": "",
    "LEASEHOLD__CLUSTER__SHARD_COUNT": "",
}
WORDS = {
    "LEASEHOLD_HUNG_AFTER": "never",
    "LEASEHOLD_SIGNAL_GROUP": "true",
    "LEASEHOLD_WORKER": "off",
    "LEASEHOLD_LOG_FORMAT": "json",
    "LEASEHOLD__ROUTE__BUFFER_UPLOADS": "true",
    "LEASEHOLD__LEASE__PROFILE": "wan",
}
# Command lines that end before a duration. Only the long ones may be months.
SHORT_DURATIONS = [
    f"{SHOW} --hung-after=",
    f"{SHOW} --stop-within=",
    f"{SHOW} --set=route.call_deadline=",
    f"{SHOW} --set=quota.a.concurrency=1 --set=quota.a.linger=",
    "shard-manager quota set a --linger=",
    "shard-executor invoke counter/a get --timeout=",
]
LONG_DURATIONS = [
    "shard-manager status --timeout=",
    "shard-manager history --since=",
    "shard-manager drain a --wait=",
    "shard-manager pin 0 --to a --for=",
]


@pytest.fixture
def offline() -> Iterator[dict[str, str]]:
    """The variables of a unit whose database and manager refuse connections."""
    reserved, address = unused_address()
    with reserved:
        url = f"postgres://app:hunter2@{address}/shop"
        yield {"DATABASE_URL": url, "LEASEHOLD_NAME": "shop", "LEASEHOLD_ADDRESS": "127.0.0.1", "LEASEHOLD_MANAGER": address}


def command(line: str, variables: dict[str, str]) -> CompletedProcess[str]:
    binary, *words = line.split()
    return run([BIN / binary, *words], env=variables, capture_output=True, text=True, timeout=PATIENCE, check=False)


def settings(variables: dict[str, str]) -> list[object]:
    shown = command(SHOW, variables)
    assert (shown.returncode, "sets nothing" in shown.stderr) == (0, False), shown.stderr
    return [it for it in json.loads(shown.stdout) if not it["key"].endswith("token_file")]


@pytest.mark.parametrize("form", ["{}\r", " {} ", "\ufeff{}\r\n"], ids=["CR", "spaces", "BOM"])
def test_white_space_around_a_variable_changes_nothing(offline: dict[str, str], form: str) -> None:
    plain = offline | VALUES | WORDS
    assert settings({name: form.format(value) for name, value in plain.items()}) == settings(plain)
    assert "hunter2" not in command("shard-manager up --help", {"LEASEHOLD_STORE": form.format(plain["DATABASE_URL"])}).stdout


def test_a_word_may_have_capitals(offline: dict[str, str]) -> None:
    assert settings(offline | {name: word.title() for name, word in WORDS.items()}) == settings(offline | WORDS)
    assert command("shard-manager quota set a --renews Never --when-exhausted Wait --help", offline).returncode == 0


@pytest.mark.parametrize("line", SHORT_DURATIONS + LONG_DURATIONS)
def test_a_duration_without_a_unit_is_refused_with_the_cure(offline: dict[str, str], line: str) -> None:
    refused = command(f"{line}60", offline)
    assert refused.returncode in (64, 78) and "the unit is missing" in refused.stderr, refused


@pytest.mark.parametrize("line", SHORT_DURATIONS)
def test_a_capital_m_is_refused_with_the_cure_where_months_make_no_sense(offline: dict[str, str], line: str) -> None:
    refused = command(f"{line}2M", offline)
    assert refused.returncode in (64, 78) and "write 2m" in refused.stderr, refused


@pytest.mark.parametrize("line", LONG_DURATIONS)
def test_a_capital_m_is_accepted_where_months_are_allowed(offline: dict[str, str], line: str) -> None:
    """The values before `--help` are checked, and no manager is asked."""
    accepted = command(f"{line}2M --help", offline)
    assert accepted.returncode == 0, accepted


@pytest.mark.parametrize("name", ["DATABASE_URL", "LEASEHOLD_NAME", "PORT", *WORDS])
def test_the_refusal_of_a_quoted_value_names_the_variable_and_the_quotes(offline: dict[str, str], name: str) -> None:
    refused = command(SHOW, offline | {name: f'"{(offline | VALUES | WORDS)[name]}"\r'})
    assert refused.returncode in (64, 78) and "hunter2" not in refused.stderr
    assert re.search(rf"(?s)[ (]{name}\b.*quotes", refused.stderr), refused.stderr


def test_a_variable_that_is_nearly_that_of_a_flag_gets_a_warning(offline: dict[str, str]) -> None:
    names = re.findall(r"\[env:\s+(LEASEHOLD_\w+)", command("shard-manager up --help", {}).stdout)
    meant = {"LEASEHOLD_PORT": "PORT", "LEASEHOLD_DATABASE_URL": "DATABASE_URL"} | {f"{it}S": it for it in names}
    warnings = command(SHOW, offline | dict.fromkeys(meant, "9000")).stderr
    # A key has the same effect as that flag.
    meant["LEASEHOLD_LOG_FORMATS"] = "LEASEHOLD__LOG__FORMAT"
    assert dict(re.findall(r"(\w+) sets nothing; did you mean (\w+)", warnings)) == meant
    assert settings(offline | {"LEASEHOLD_PORT": "tcp://127.0.0.1:80"}) == settings(offline), "Kubernetes sets it"


@pytest.mark.parametrize("words", ["secret", "distribute --without-citus --partitions=2"])
def test_a_command_uses_database_url_only_beside_a_name(units: LocalUnits, words: str) -> None:
    line, url = f"shard-manager objects {words}", {"DATABASE_URL": f"{units.store}\r"}
    assert command(line, url).returncode == 64
    by_variable, by_flag = command(line, url | {"LEASEHOLD_NAME": "shop"}), command(f"{line} --name shop", url)
    assert (by_variable.returncode, by_flag.returncode, by_flag.stdout) == (0, 0, by_variable.stdout)
