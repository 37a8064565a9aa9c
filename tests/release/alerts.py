"""`make trial NAME=alerts`: promtool checks the alert rules, the dashboard's queries and the manual's scrape job."""

import json
import shutil

from release.support import main
from testbed.commands import run
from testbed.pages import blocks
from testbed.paths import ROOT

MONITORING = ROOT / "deploy/monitoring"


def check_alerts(check):
    print(run("promtool", "test", "rules", MONITORING / "alerts-test.yaml"), end="")

    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    queries = [target["expr"].replace("$__rate_interval", "1m") for it in panels for target in it.get("targets", ())]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    (check.folder / "dashboard.yaml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    print(run("promtool", "check", "rules", "dashboard.yaml", cwd=check.folder), end="")

    shutil.copy(MONITORING / "alerts.yaml", check.folder)
    (check.folder / "prometheus.yaml").write_text(dict(blocks("docs/operate/operations.md"))["yaml"])
    print(run("promtool", "check", "config", "prometheus.yaml", cwd=check.folder), end="")


main(check_alerts)
