"""No kind is lost in silence (X10). `system/up/test_services.py` has the refusal of a renaming."""

import pytest

from system.objects.cluster import Cluster
from system.objects.test_operators import objects
from testbed.commands import output
from testbed.waiting import wait_for


def named(cluster: Cluster) -> list[str]:
    """The kinds that `status` calls undeclared."""
    notes = cluster.report("status")["notes"]
    return sorted(note.split()[3] for note in notes if note.startswith("kind not declared: "))


def names(cluster: Cluster, *kinds: str) -> None:
    wait_for(f"status to name {kinds}", lambda: named(cluster) == list(kinds), 0.1)


def test_x10_a_stored_kind_is_named_until_a_release_declares_it(fresh: Cluster) -> None:
    fresh.boot().change("a", add=1)
    for kind in ("former", "person"):
        fresh.insert("ann", "{}", kind)
    names(fresh, "former", "person")
    assert fresh.report("status")["troubles"] == []

    # This release declares `person`. One executor that does is enough, as during a rollout.
    fresh.add_spare(tables=[])
    names(fresh, "former")


@pytest.mark.slow
@pytest.mark.only("sqlite")
def test_x10_a_kind_that_was_dropped_on_purpose_is_named_until_its_objects_are_deleted(fresh: Cluster) -> None:
    fresh.boot().change("a", add=1)
    fresh.insert("ann", "{}", "person")
    names(fresh, "person")
    output(objects(fresh, "delete", "person", "ann"))
    names(fresh)
