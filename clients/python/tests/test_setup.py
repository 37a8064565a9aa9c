"""Hashing, options, the clock, and finding and starting the holder."""

import json
import os
import tempfile
import time
from pathlib import Path

import leasehold
import pytest
from leasehold import _options
from leasehold._core import clock as clocks
from leasehold._core import process
from leasehold.testkit import TestShards
from support import Recorder

VECTORS = json.loads((Path(__file__).parents[3] / "docs/ownership/hash-vectors.json").read_text())["vectors"]


@pytest.mark.parametrize("count", VECTORS[0]["shards"])
async def keys_hash_as_the_vectors_say(count):
    async with TestShards(Recorder(), int(count)) as test:
        for vector in VECTORS:
            assert test.shards.shard_of(vector["key"]) == test.shards.enter(vector["key"]).shard
            assert test.shards.shard_of(vector["key"]) == vector["shards"][count]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"grace": "10"}, "grace must be a number of seconds"),
        ({"grace": float("nan")}, "grace must be"),
        ({"grace_ms": 10}, "no option grace_ms; did you mean grace"),
        ({"weight": -1}, "weight must be"),
        ({"zone": 1}, "zone must be a string"),
        ({"proxy_from_env": "no"}, "proxy_from_env must be"),
        ({"address": None}, "give address or name"),
        ({"handler": Recorder}, r"write Recorder\(\)"),
        ({"handler": object()}, "no method on_assigned"),
    ],
)
def a_wrong_option_fails_at_once(options, message):
    with pytest.raises(leasehold.InvalidOption, match=message):
        leasehold.join("m:1", **{"address": "a:1", "handler": Recorder()} | options)


def the_holders_messages_get_our_option_names():
    said = "tls.ca_file, cluster.join_token_file, grace_ms, /etc/tls.key"
    assert _options.in_our_names(said) == "tls_ca_file, join_token_file, grace, /etc/tls.key"


def options_get_the_holders_form_and_our_defaults(monkeypatch):
    class Warm(Recorder):
        async def on_prepare(self, shard):
            pass

    monkeypatch.setattr("sys.argv", ["/srv/my shop/__main__.py"])
    given = {"managers": ["a:1", "b:1"], "name": "n", "grace": 1.5, "zone": None, "identity_file": Path("id")}
    assert _options.for_holder(given, Recorder()) == {
        "managers": "a:1,b:1",
        "name": "n",
        "grace_ms": 1500,
        "identity_file": f"{os.getcwd()}/id",
        "service": "my_shop",
        "max_preparing": 0,
    }
    assert _options.for_holder(given, Warm())["max_preparing"] == 8


@pytest.mark.parametrize(("platform", "clock"), [("linux", time.CLOCK_BOOTTIME), ("darwin", time.CLOCK_MONOTONIC)])
def each_platform_gets_its_clock_that_counts_sleep(platform, clock, monkeypatch):
    monkeypatch.setattr(time, "clock_gettime", lambda asked: asked)
    assert clocks.choose(platform)() == clock


def the_executor_comes_from_the_environment_before_the_path(tmp_path, monkeypatch):
    monkeypatch.delenv("LEASEHOLD_EXECUTOR", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(leasehold.LeaseholdError, match="shard-executor was not found"):
        process.find_executor()
    (tmp_path / "shard-executor").touch(0o755)
    assert process.find_executor() == f"{tmp_path}/shard-executor"
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", f"{tmp_path}/absent")
    with pytest.raises(leasehold.LeaseholdError, match="LEASEHOLD_EXECUTOR is"):
        process.find_executor()


async def a_holder_that_cannot_start_fails_the_join_and_leaves_no_folder(tmp_path, monkeypatch):
    program = tmp_path / "broken"
    program.write_text(f'#!/bin/sh\necho "$@" >{tmp_path}/arguments\nexit 64\n')
    program.chmod(0o755)
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(program))
    monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp("long" * 30, dir=tmp_path))
    with pytest.raises(leasehold.LeaseholdError, match="ended with 64"):
        async with leasehold.join("m:1", address="a:1", handler=Recorder()):
            pass
    *command, socket = (tmp_path / "arguments").read_text().split()
    assert command == ["hold", "--child", "--socket"]
    assert len(socket) < 104 and not Path(socket).parent.exists()
