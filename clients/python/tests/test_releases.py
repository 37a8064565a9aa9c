"""Which releases of the holder the package accepts."""

import asyncio
from importlib import metadata

import pytest
from leasehold import LeaseholdError, connect
from support import PATIENCE_S, join, scripted

UNNAMED = {"type": "hello", "version": 1, "holder": "first", "grace_ms": 60_000, "resumes": True}
OF_0_1_6 = UNNAMED | {"features": ["entries", "calls", "tasks", "outputs"]}
OF_0_1_7 = UNNAMED | {"features": [*OF_0_1_6["features"], "figures"]}
REFUSAL = "the holder is of release 0.1.6 or earlier, and leasehold 9.8.7 needs 0.1.7 or later; upgrade shard-executor"


@pytest.fixture(autouse=True)
def installed(monkeypatch):
    monkeypatch.setattr(metadata, "version", {"leasehold": "9.8.7"}.get)


@pytest.mark.parametrize("greeting", [UNNAMED, OF_0_1_6])
async def a_holder_before_0_1_7_is_refused_with_both_releases_and_gets_no_claim(greeting):
    async with scripted() as holder:
        holder.greetings = [greeting]
        with pytest.raises(LeaseholdError) as raised:
            await join(holder).__aenter__()

    assert (raised.value.code, raised.value.message) == ("UNSUPPORTED_VERSION", REFUSAL)
    assert not holder.sent("claim")


@pytest.mark.parametrize("greeting", [OF_0_1_7, UNNAMED | {"release": "0.3.0"}])
async def a_holder_of_0_1_7_or_one_that_names_its_release_is_accepted(greeting):
    async with scripted() as holder:
        holder.greetings = [greeting]
        holder.lets_go = True
        async with join(holder):
            assert holder.sent("claim")


async def a_worker_refuses_a_holder_before_0_1_7(monkeypatch, tmp_path):
    async with asyncio.timeout(PATIENCE_S), scripted() as holder:
        holder.objects.greetings = [OF_0_1_6]
        # The worker's child only links its socket to the scripted holder's.
        program = tmp_path / "holder"
        program.write_text(f'#!/bin/sh\nln -sf "{holder.socket}" "$4" && exec sleep 600\n')
        program.chmod(0o700)
        monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(program))

        with pytest.raises(LeaseholdError) as raised:
            await connect("m:1", kinds=[], secret_file="unused").__aenter__()

    assert (raised.value.code, raised.value.message) == ("UNSUPPORTED_VERSION", REFUSAL)
