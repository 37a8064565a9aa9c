"""`up` and the commands take the DATABASE_URL that an application has for its own library."""

import json
import shutil
from collections.abc import Iterator

import pytest

from system.up.programs import APP, KEY, about, visit
from testbed import commands
from testbed.clusters.units import LocalUnits
from testbed.paths import BIN
from testbed.processes import Group
from testbed.stores.postgres import PostgresServer

OF_LIBRARIES = (
    "schema=public&pgbouncer=true&connection_limit=1&pool_timeout=10&supa=base-pooler.x&uselibpqcompat=true&pool=5"
    "&serverVersion=16&charset=utf8&search_path=app&statement_timeout=5000"
)
ENCRYPTING = ("sslmode=no-verify", "ssl=require", "sslmode=require&sslnegotiation=direct")
VERIFYING = ("ssl=true", "sslaccept=strict")


def tokens(url: str) -> str:
    """What a command prints that has only the variables."""
    ended = commands.attempt("env", f"DATABASE_URL={url}", "LEASEHOLD_NAME=shop", BIN / "shard-manager", "tokens")
    return ended.stdout + ended.stderr


@pytest.fixture
def own_server(folder: str) -> Iterator[PostgresServer]:
    """It takes only TLS, and a socket in its data folder."""
    with Group(folder) as group:
        server = PostgresServer(group, "fsync=off", "ssl=on", f"unix_socket_directories={folder}/postgres")
        server.create()
        for words in (("ca",), ("cert", "server", "127.0.0.1")):
            commands.run(BIN / "shard-manager", "tls", *words, "--dir", folder)
        for made, name in (("server.pem", "server.crt"), ("server.key", "server.key")):
            shutil.chown(shutil.copy(group.folder / made, server.data / name), server.data.owner())
        server.admit("local all all trust", "hostssl all all samenet trust")
        server.start()
        yield server


def test_u1_a_url_with_a_driver_a_socket_and_parameters_of_libraries_works(own_server: PostgresServer, folder: str) -> None:
    place = f"{own_server.create_database()}?host={own_server.data}&port={own_server.port}"
    url = f"postgresql+asyncpg://{own_server.role}:pw@/{place}&{OF_LIBRARIES}"
    with LocalUnits(folder, url) as units:
        unit = units.up("a", *KEY, *APP, LEASEHOLD_STORE="", DATABASE_URL=url).await_ready()
        assert (visit(unit.public, "ann"), about(unit)["variables"]["DATABASE_URL"]) == (1, url)
        assert units.tokens()["secret"] in tokens(url.replace("postgresql+asyncpg", "postgis"))
        assert [it["key"] for it in json.loads(units.admin("objects", "list", "visits", "--json"))["objects"]] == ["ann"]


@pytest.mark.slow
def test_u1_a_wish_for_tls_is_met(own_server: PostgresServer, folder: str) -> None:
    url = own_server.url.partition("?")[0]
    with LocalUnits(folder, f"{url}?sslmode=no-verify") as units:
        assert visit(units.up("a", *KEY, *APP).await_ready().public, "ann") == 1
        for wish in (*ENCRYPTING, *(f"{it}&sslrootcert={folder}/ca.pem" for it in VERIFYING)):
            assert units.tokens()["secret"] in tokens(f"{url}?{wish}"), wish
        for wish in VERIFYING:
            refusal = units.up("b", LEASEHOLD_STORE=None, DATABASE_URL=f"{url}?{wish}").refusal(78)
            assert "certificate" in refusal and "LEASEHOLD_STORE" in refusal


def test_u1_a_wish_for_tls_is_never_ignored(units: LocalUnits) -> None:
    """This server has no TLS."""
    for wish in (*ENCRYPTING, *VERIFYING, "sslnegotiation=direct", "sslmod=require", "ssl=yes"):
        refusal = units.up("a", LEASEHOLD_STORE=None, DATABASE_URL=f"{units.store.partition('?')[0]}?{wish}").refusal(78)
        assert "ssl" in refusal and "LEASEHOLD_STORE" in refusal, wish
