"""The samples of docs/objects/tables.md, as it has them. `manual_tables.rs` has those in Rust."""

import json
import subprocess
from pathlib import Path

import pytest

from system.objects.cluster import SHARDS, Cluster
from system.objects.test_manual import EXECUTOR, IMPORTS, build, samples, script
from testbed.clusters.local import LocalCluster
from testbed.pages import block
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import PATIENCE

PAGE = "docs/objects/tables.md"
WITH_TABLES = IMPORTS | {"node": IMPORTS["node"] + 'import { ConstraintViolated, Table } from "leasehold";\n'}
JOIN = {
    "python": """
shards = leasehold.join("{managers}", address="127.0.0.1:{port}", store="{store}", kinds=[people])
app.add_middleware(ShardMiddleware, shards=shards)
""",
    "node": """
const options = {{ address: "127.0.0.1:{port}", store: "{store}", kinds: [people] }};
new ShardMiddleware(await join("{managers}", options)).attach(server);
""",
}
CONNECT = {
    "python": 'await leasehold.connect("{managers}", kinds=[people], store="{store}").__aenter__()',
    "node": 'await connect("{managers}", {{ kinds: [people], store: "{store}" }});',
}
LOG_WORK = {
    "python": 'await log_work.call("ann", 30)\nawait log_work.call("ann", 15)',
    "node": 'await logWork.call("ann", 30);\nawait logWork.call("ann", 15);',
}


def run_service(cluster: LocalCluster, language: str, store: str) -> None:
    """Runs the page's kind. A worker meets its constraint, and then Ann logs 45 minutes."""
    cluster.cluster(SHARDS)
    places = {"managers": cluster.manager_grpc, "store": store, "port": free_port()}
    (kind,) = samples("tables", language, "Write rows")
    steps = [CONNECT[language].format(**places), *samples("tables", language, "Constraints"), LOG_WORK[language]]
    programs = {
        "executor": kind + EXECUTOR[language].format(join=JOIN[language].format(**places), **places),
        "worker": kind + script(language, steps),
    }

    executor, worker = build(cluster.folder, language, programs, WITH_TABLES)
    Child(cluster, "executor", executor)
    child = Child(cluster, "worker", worker)
    assert child.exit_code() == 0, child.log.read_text()


@pytest.mark.slow
@pytest.mark.only("python", "node", "sqlite")
@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_kind_writes_rows_and_meets_its_constraint(fresh: Cluster, language: str) -> None:
    fresh.database.script(block(PAGE, "CREATE TABLE"))
    run_service(fresh, language, fresh.store)

    assert fresh.sql("SELECT person, email FROM members") == [("ann", "ann@example.org")]
    assert fresh.sql("SELECT person, minutes FROM worklog ORDER BY minutes") == [("ann", 15), ("ann", 30)]
    assert fresh.sql("SELECT key FROM objects") == [("ann",)]


@pytest.mark.slow
@pytest.mark.only("python", "node")
@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_test_of_tables_passes(language: str, tmp_path: Path) -> None:
    (kind,) = samples("tables", language, "Write rows")
    (test,) = samples("tables", language, "Testing")
    test = test.replace("DDL", json.dumps(block(PAGE, "CREATE TABLE")))

    (command,) = build(tmp_path, language, {"sample": kind + script(language, [test])}, WITH_TABLES)
    subprocess.run(command, check=True, timeout=PATIENCE)
