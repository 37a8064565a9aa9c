"""What the harness has started ends with the test."""

import signal
import socket

from testbed.processes import Child, Group
from testbed.stores.postgres import postgres_server
from testbed.waiting import PATIENCE, wait_for


def test_a_group_ends_the_descendants_of_its_processes(tmp_path):
    with Group(tmp_path) as observer:
        with Group(tmp_path) as group:
            parent = Child(group, "parent", ["sh", "-c", "setsid sh -c 'sleep 600 & echo $!; wait' & wait"])
            grandchild = observer.adopt(int(wait_for("its id", parent.log.read_text)))
        assert grandchild.has_ended()


def test_a_group_ends_the_children_of_a_process_that_ends_with_its_parent(tmp_path):
    script = "setpriv --pdeathsig KILL sh -c 'sleep 600 & echo $!; wait' & wait"
    with Group(tmp_path) as observer:
        with Group(tmp_path) as group:
            parent = Child(group, "parent", ["sh", "-c", script])
            grandchild = observer.adopt(int(wait_for("its id", parent.log.read_text)))
        assert grandchild.has_ended()


def test_postgres_ends_although_a_client_arrives_during_its_shutdown():
    with postgres_server("fsync=off", "authentication_timeout=600") as server:
        postmaster = server.process
        # Its oldest child, the checkpointer, holds the shutdown up.
        slow = server.group.adopt(postmaster.children()[0])
        slow.freeze()
        postmaster.signal(signal.SIGQUIT)
        wait_for("the other children to end", lambda: postmaster.children() == [slow.pid])
        with socket.create_connection((server.host, server.port), PATIENCE):
            late = server.group.adopt(*wait_for("the client's child", lambda: set(postmaster.children()) - {slow.pid}))
            slow.thaw()
            server.crash()
            assert late.has_ended() and postmaster.has_ended()
