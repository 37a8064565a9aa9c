"""The releases of profiles.py follow each other, forwards and back (K11)."""

import json
from typing import Any

import pytest

from system.objects.cluster import App, Cluster
from testbed.calls import answer


def profile(visits: int, release: int) -> dict[str, Any]:
    """What a release sees after so many visits."""

    def added(**fields: str) -> dict[str, str]:
        return fields if release > 1 else {}

    phones = [{"number": "1", **added(label="home")}, {"number": "2", **added(label="work")}]
    return {
        "title" if release == 3 else "name": "Ada",
        "visits": visits,
        "address": {"city": "Bonn" + "!" * visits, **added(zip="53111")},
        "phones": phones[::-1] if visits % 2 else phones,
        "devices": {name: {"seen": visits, **added(system=f"of {name}")} for name in "abc"},
        **added(email="ada@example.com"),
    }


def visit(app: App, **fields: object) -> Any:
    return answer(app.send("profile", "ada", **fields)).value


def row(cluster: Cluster) -> Any:
    [(state,)] = cluster.sql("SELECT state FROM objects WHERE kind = 'profile'")
    return json.loads(state)


@pytest.mark.slow
def test_k11_new_fields_are_rolled_out_and_back_and_no_value_is_lost(fresh: Cluster) -> None:
    visit(fresh.boot(release=1), state=profile(0, 1))
    fresh.add_spare(release=2)
    assert visit(fresh.move())["email"] is None
    visit(fresh.owner, state=profile(1, 2))
    fresh.move()
    for visits in (2, 3):
        assert (visit(fresh.owner), row(fresh)) == (profile(visits, 1), profile(visits, 2))
    assert visit(fresh.move()) == row(fresh) == profile(4, 2)


@pytest.mark.slow
def test_k11_a_field_is_renamed_and_its_value_outlasts_a_rollback(fresh: Cluster) -> None:
    visit(fresh.boot(release=2), state=profile(0, 2))
    fresh.add_spare(release=3)
    assert visit(fresh.move()) == row(fresh) == profile(1, 3)
    visit(fresh.move())
    assert row(fresh) == profile(2, 3) | {"name": ""}
    assert visit(fresh.move()) == row(fresh) == profile(3, 3)


@pytest.mark.slow
def test_k11_an_older_release_carries_what_another_language_has_added(fresh: Cluster) -> None:
    visit(fresh.boot(release=2), state=profile(0, 2))
    fresh.add_spare({"python": "node", "node": "rust", "rust": "python"}[fresh.language], release=1)
    assert (visit(fresh.move()), row(fresh)) == (profile(1, 1), profile(1, 2))
