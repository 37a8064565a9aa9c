"""SQLAlchemy with Alembic, and Drizzle, make and query the tables of docs/objects/tables.md, as that page has them."""

import json
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from system.objects.test_manual_tables import PAGE, run_service
from testbed.clusters.local import LocalCluster
from testbed.commands import run
from testbed.pages import block
from testbed.paths import BIN, NODE, ROOT
from testbed.stores.postgres import postgres_server, postgres_url

PACKAGES = ROOT / "target/orms"
SEARCH_PATH = f"PATH={PACKAGES / 'python/bin'}:{NODE.parent}:{os.environ['PATH']}"


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    monkeypatch.setenv("LEASEHOLD_EXECUTOR", str(BIN / "shard-executor"))
    # The folder's path is short, because sockets are made in it.
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, LocalCluster(Path(folder)) as cluster:
        yield cluster


@pytest.fixture
def database_url() -> Iterator[str]:
    with postgres_server("fsync=off") as server:
        yield postgres_url(server.port, server.create_database())


def shell(project: Path, script: str) -> str:
    return run("env", SEARCH_PATH, "bash", "-e", stdin=script, cwd=project)


def test_alembic_makes_the_tables_and_sqlalchemy_joins_their_rows(
    cluster: LocalCluster, database_url: str, tmp_path: Path
) -> None:
    url = "postgresql+psycopg://" + database_url.partition("://")[2]
    (tmp_path / "models.py").write_text(block(PAGE, "DeclarativeBase"))
    shell(tmp_path, "alembic init migrations")
    env = tmp_path / "migrations/env.py"
    settings = (
        f"config.set_main_option('sqlalchemy.url', {url!r})\nfrom models import Base\ntarget_metadata = Base.metadata"
    )
    env.write_text(env.read_text().replace("target_metadata = None", settings))
    shell(tmp_path, block(PAGE, "alembic revision"))

    run_service(cluster, "python", database_url)

    (tmp_path / "query.py").write_text(
        "from models import MINUTES\nfrom sqlalchemy import create_engine\nfrom sqlalchemy.orm import Session\n"
        f"print(Session(create_engine({url!r})).execute(MINUTES).all())"
    )
    assert shell(tmp_path, "python query.py") == "[('ann@example.org', 45)]\n"
    # The next migration would leave Leasehold's tables alone.
    shell(tmp_path, "alembic check")


def test_drizzle_makes_the_tables_and_joins_their_rows(
    cluster: LocalCluster, database_url: str, tmp_path: Path
) -> None:
    config = {"dialect": "postgresql", "schema": "schema.ts", "dbCredentials": {"url": database_url}}
    (tmp_path / "schema.ts").write_text(block(PAGE, "pgTable"))
    (tmp_path / "drizzle.config.ts").write_text(f"export default {json.dumps(config)};")
    (tmp_path / "package.json").write_text('{"type": "module"}')
    (tmp_path / "node_modules").symlink_to(PACKAGES / "node/node_modules")
    shell(tmp_path, block(PAGE, "drizzle-kit generate"))

    run_service(cluster, "node", database_url)

    (tmp_path / "query.ts").write_text(
        'import { drizzle } from "drizzle-orm/node-postgres";\nimport { minutes } from "./schema.ts";\n'
        f"console.log(JSON.stringify(await minutes(drizzle({json.dumps(database_url)}))));\nprocess.exit(0);"
    )
    assert json.loads(shell(tmp_path, "npx tsx query.ts")) == [{"email": "ann@example.org", "minutes": 45}]
