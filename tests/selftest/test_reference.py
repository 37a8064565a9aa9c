"""The generated pages of docs/reference say what the code says."""

import re
import subprocess
import sys

import pytest

from testbed.paths import ROOT


@pytest.mark.parametrize("page", ["commands", "errors", "limits", "metrics"])
def test_the_page_is_up_to_date(page: str) -> None:
    command = [sys.executable, "-B", ROOT / "scripts/reference.py", "--check", "--page", page]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr


def test_the_page_gives_counters_the_suffix_that_alerts_and_the_dashboard_use() -> None:
    """The generator infers from the source which metrics are counters."""
    queries = "".join((ROOT / "deploy/monitoring" / it).read_text() for it in ("alerts.yaml", "dashboard.json"))
    queried = {it.removesuffix("_bucket") for it in re.findall(r"leasehold_\w+", queries)}
    listed = set(re.findall(r"leasehold_\w+", (ROOT / "docs/reference/metrics.md").read_text()))
    assert set() < queried <= listed
