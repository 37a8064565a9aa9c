"""Live objects need `--key`. `make trial NAME=live` takes them through faults."""

import json

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from system.up.test_dev import Dev
from testbed.marks import slow
from testbed.waiting import PATIENCE, wait_for
from testbed.workloads.live_rooms import application

NOT_ROUTED = 4421


def check_that_sockets_are_told_of_the_flag(address, log):
    for number in range(8):
        with connect(f"ws://{address}/rooms/room-{number}", proxy=None) as socket:
            with pytest.raises(ConnectionClosed):
                socket.recv(PATIENCE)
            assert socket.close_code == NOT_ROUTED and "--key" in socket.close_reason

    def is_logged():
        return any("live" in line and "--key" in line for line in log.read_text().splitlines())

    wait_for("the application to log the advice", is_logged)


@pytest.mark.parametrize("language", ["python", "node", slow("rust")])
def test_n5_under_up_without_key_a_socket_is_told_of_the_flag_even_at_the_owner(units, language):
    unit = units.up("a", *application(language), UNIT="a").await_ready()
    check_that_sockets_are_told_of_the_flag(unit.public, unit.log)


@pytest.mark.slow
@pytest.mark.parametrize("language", ["python", "node", "rust"])
def test_n5_under_dev_a_socket_is_told_of_the_flag_and_is_served_with_it(folder, language):
    with Dev(folder) as dev:
        dev.start(*application(language), UNIT="dev")
        check_that_sockets_are_told_of_the_flag(dev.address, dev.process.log)
        dev.stop("dev")

        dev.start("--key", "path:/rooms/{key}", *application(language), UNIT="dev")
        with connect(f"ws://{dev.address}/rooms/lobby", proxy=None) as socket:
            assert json.loads(socket.recv(PATIENCE))["entries"] == []
