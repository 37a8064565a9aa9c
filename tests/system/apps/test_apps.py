"""Real applications and their own clients, judged by what the clients noted and what the database holds."""

import os
import signal
import time
from collections import Counter

import pytest

from system.apps.applications import HOCUSPOCUS, MCP, SOCKET_IO, Application
from system.apps.deployment import COPIES, PAUSE, Deployment
from testbed.clusters.local import LONG
from testbed.marks import slow
from testbed.waiting import wait_for

# The lease of the tests that wait for its end, in seconds.
LEASE = 6.0
RESTARTS = 1 if os.environ.get("SHORT") else COPIES
ABNORMAL_CLOSURE, SERVICE_RESTART = "1006", "1012"


def finish(deployment: Deployment, may_be_lost: set[str]) -> None:
    """Stops the clients and checks the data."""
    application, clients = deployment.application, deployment.clients
    clients.ask("stop")
    runs = Counter(post for (post,) in deployment.postgres.rows(application.posts))
    assert runs
    assert [post for post, count in runs.items() if count > 1] == [], "a POST ran twice"

    safe = deployment.values("acknowledged") - may_be_lost
    served = set(clients.ask("read"))
    keyless = {it.value for it in clients.events("sent") if deployment.keys[it.host] is None}
    assert safe - keyless - served == set(), "new clients miss data"
    wait_for("the database to have it all", lambda: safe | served <= set(clients.ask("stored")), PAUSE)
    assert set(clients.ask("stored")) - keyless - served == set(), "the owner misses stored data"


def assert_told_to_reconnect(deployment: Deployment, clients: set[str], since: float) -> None:
    """The gateway ended their calls. A WebSocket's own timeout has another code, and MCP's exceeds the test's."""
    assert clients <= {it.host for it in deployment.clients.events("failed", "closed", since=since)}
    if deployment.application is not MCP:
        closed = deployment.clients.events("closed", why=SERVICE_RESTART, since=since)
        assert {it for it in clients if not it.startswith("polling")} <= {it.host for it in closed}


def keys_moved_during_a_call(deployment: Deployment) -> set[str | None]:
    events, keys = deployment.clients.events, deployment.keys
    if deployment.application is not MCP:
        return {keys[it.host] for it in events("closed", why=SERVICE_RESTART) if it.value}
    # A stream went on at the old owner while another call was already waiting for the new one.
    epochs = {title: int(epoch) for title, epoch in deployment.postgres.rows("SELECT title, epoch FROM note")}
    last_progress = {it.value: it for it in events("progress")}.values()
    return {
        keys[new.host]
        for new in events("sent")
        for old in last_progress
        if keys[old.host] == keys[new.host] and epochs[old.value] < epochs[new.value] and new.at < old.at
    }


@pytest.mark.parametrize("application", [HOCUSPOCUS, SOCKET_IO, MCP], ids=str)
def test_rolling_restart_fails_no_call_and_loses_nothing_acknowledged(deployment: Deployment, application: Application):
    deployment.start(application)
    for address, copy in list(deployment.copies.items())[:RESTARTS]:
        copy.signal(signal.SIGTERM)
        assert copy.exit_code() in (0, -signal.SIGTERM)
        deployment.start_copy(address)
        deployment.wait_until_balanced()
        deployment.wait_until_served()

    finish(deployment, may_be_lost=set())
    assert deployment.values("closed", why=ABNORMAL_CLOSURE) == set()
    assert [(it.value, it.why) for it in deployment.clients.events("failed")] == []
    assert len(keys_moved_during_a_call(deployment)) >= RESTARTS, "too few moves hit a call"


@pytest.mark.parametrize("application", [slow(HOCUSPOCUS), slow(SOCKET_IO), MCP], ids=str)
def test_kill_loses_nothing_stored_and_repeats_no_post(deployment: Deployment, application: Application):
    deployment.start(application)
    stored = deployment.wait_until_stored()
    address, copy = next(iter(deployment.copies.items()))
    its_clients, since = deployment.clients_of(address), time.monotonic()
    copy.holder()  # It is ended with the test, also as an orphan.
    copy.kill()
    may_be_lost = deployment.only_in_memory(its_clients, stored)
    deployment.wait_until_served()

    finish(deployment, may_be_lost)
    disturbed = {
        it.host for it in deployment.clients.events("failed", "closed", since=since) if deployment.keys[it.host]
    }
    assert disturbed, "the kill hit no call"
    assert disturbed <= its_clients


@pytest.mark.parametrize(
    ("application", "frozen"), [(HOCUSPOCUS, "host"), slow(SOCKET_IO, "application"), slow(MCP, "host")], ids=str
)
def test_clients_leave_a_frozen_owner(deployment: Deployment, application: Application, frozen: str):
    deployment.start(application, lease=LEASE if frozen == "host" else LONG)
    stored = deployment.wait_until_stored()
    address, copy = next(iter(deployment.copies.items()))
    its_clients, since = deployment.clients_of(address), time.monotonic()
    processes = [copy, copy.holder()] if frozen == "host" else [copy]
    for process in processes:
        process.freeze()
    may_be_lost = deployment.only_in_memory(its_clients, stored)
    deployment.wait_until_served()

    assert_told_to_reconnect(deployment, its_clients, since)

    # The former owner wakes up with stale data and unfinished calls.
    for process in processes:
        process.thaw()
    deployment.wait_until_balanced()
    deployment.wait_until_served()
    finish(deployment, may_be_lost)


@pytest.mark.slow
def test_a_connection_opens_only_the_document_of_its_url(deployment: Deployment):
    deployment.start(HOCUSPOCUS)
    first, *_, last = filter(None, deployment.keys.values())
    assert deployment.clients.ask("opens", key=first, name=first)
    assert not deployment.clients.ask("opens", key=first, name=last)
    assert not deployment.clients.ask("opens", key="never-created", name="never-created")
