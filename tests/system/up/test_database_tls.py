"""A database's URL trusts the servers that it trusts in psql. The tests marked `psql` ask both clients."""

import contextlib
import itertools
import os
import shutil
import socket
import ssl
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from system.up.certificates import AUTHORITY, NAMED, Certificates
from testbed import commands
from testbed.paths import BIN
from testbed.ports import free_port
from testbed.processes import Group
from testbed.relay import Relay
from testbed.stores.postgres import PostgresServer

# What `tokens` says once it has logged in. That command connects to nothing but the database.
LOGGED_IN = "has used this database"
# The role `either` may also log in without TLS, and `machine` needs a certificate.
HBA = (
    "hostssl all test,secure all trust",
    "hostssl all machine all cert",
    "hostssl all guarded all scram-sha-256",
    "hostnossl all plain all trust",
    "host all either,test all trust",
)
ROLES = "".join(
    f"CREATE ROLE {it} LOGIN SUPERUSER PASSWORD 'a';" for it in ("secure", "machine", "guarded", "plain", "either")
)
# The sections of a service file, by their names.
SECTIONS = {
    "strict": "sslmode=verify-full",
    "lax": "sslmode=require",
    "right": "password=a",
    "wrong": "password=b",
    "capitals": "password=a\nSSLMODE=require",
    "misspelt": "password=a\nssl_mode=require",
}
SERVICES = "".join(f"[{name}]\n{lines}\n" for name, lines in SECTIONS.items())


@dataclass(frozen=True)
class Case:
    """Files are named relative to the folder of the certificates. `home` names a folder there."""

    query: str = ""
    variables: str = ""
    home: str = "empty"
    host: str = "localhost"
    user: str = "secure"
    password: str = "a"
    # That of a proxy before the server.
    port: int | None = None


class Database:
    """One server, whose certificate changes. `public` is the system's only authority."""

    def __init__(self, group: Group) -> None:
        self.files = Certificates(group.folder / "certificates")
        self.files.make_root("public", AUTHORITY)
        self.files.make_root("private", AUTHORITY)
        self.files.join("empty/nothing")
        self.files.join("with-private/.postgresql/root.crt", "private.crt")

        self.server = PostgresServer(group, "fsync=off")
        self.server.create()
        self.server.admit(*HBA)
        self.server.start()
        self.server.sql(ROLES)

    def serve(self, name: str, *settings: str) -> None:
        """Restarts the server with this certificate, followed by its intermediate ones."""
        chain = self.files.path(name)[:-1] or [name]
        sources = {
            "server.crt": [f"{it}.crt" for it in chain],
            "server.key": [f"{name}.key"],
            "clients.crt": ["private.crt"],
        }
        for target, parts in sources.items():
            shutil.chown(shutil.copy(self.files.join(target, *parts), self.server.data), self.server.data.owner())

        self.server.crash()
        self.server.settings = ("fsync=off", "ssl=on", *settings)
        self.server.start()

    @contextlib.contextmanager
    def tls_proxy(self, name: str, *protocols: str) -> Iterator[int]:
        """The port of a proxy that takes only a direct handshake. It has this certificate and these ALPN protocols."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.files.folder / f"{name}.crt", self.files.folder / f"{name}.key")
        context.set_alpn_protocols(protocols)

        port = free_port()
        relay = Relay(("127.0.0.1", port), ("127.0.0.1", self.server.port), context)
        try:
            yield port
        finally:
            relay.stop()

    def run(self, case: Case, *command: object) -> tuple[int, str]:
        """Runs a client, whose last argument becomes the URL."""
        folder = self.files.folder
        variables = (
            f"HOME={folder / case.home}",
            "SSL_CERT_FILE=public.crt",
            "SSL_CERT_DIR=empty",
            *case.variables.split(),
        )
        login = f"{case.user}:{case.password}" if case.password else case.user
        url = f"postgres://{login}@{case.host}:{case.port or self.server.port}/postgres?{case.query}"

        ended = commands.attempt("env", "-i", *variables, *command, url, cwd=folder)
        return ended.returncode, ended.stdout + ended.stderr

    def our_refusal(self, case: Case) -> str:
        """Empty if Leasehold logs in."""
        _, said = self.run(case, BIN / "shard-manager", "tokens", "--name", "absent", "--store")
        assert said
        return "" if LOGGED_IN in said else said

    def psql_refusal(self, case: Case) -> str:
        code, said = self.run(case, os.environ["PSQL"], "-Xw", "-c", "")
        return said if code else ""


@pytest.fixture(scope="module")
def database() -> Iterator[Database]:
    with tempfile.TemporaryDirectory(prefix="leasehold-") as folder, Group(Path(folder)) as group:
        yield Database(group)


def test_t10_a_certificate_of_the_systems_authorities_must_name_the_host(database: Database) -> None:
    database.files.make("stranger", "public", "subjectAltName=DNS:stranger.example")
    database.serve("stranger")

    for query in (
        "sslrootcert=system",
        "sslmode=require&sslrootcert=system",
        "sslmode=verify-ca&sslrootcert=private.crt",
    ):
        assert "does not name localhost" in database.our_refusal(Case(query)), query
    assert "does not name localhost" in database.our_refusal(Case(home="with-private"))
    assert not database.our_refusal(Case("sslmode=require"))


def test_t10_a_certificate_as_postgresqls_manual_makes_it_is_accepted_until_it_is_revoked(database: Database) -> None:
    database.files.make("version-1", "private")
    database.files.make_list("revoked", "private", "version-1")
    database.serve("version-1")
    full = "sslmode=verify-full&sslrootcert=private.crt"

    for case in (Case(), Case(full), Case(full, "PGSSLMAXPROTOCOLVERSION=TLSv1.2")):
        assert not database.our_refusal(case), case
    assert "is revoked" in database.our_refusal(Case(full, "PGSSLCRL=revoked.crl"))

    # This root has the name of the real one, and another key.
    database.files.make("namesake", "namesake", AUTHORITY, subject="private")
    assert "is not trusted" in database.our_refusal(Case("sslmode=verify-ca&sslrootcert=namesake.crt"))


def test_a11_a_certificate_that_the_root_file_refuses_is_not_followed_by_a_session_without_tls(
    database: Database,
) -> None:
    database.files.make("self-made", "self-made", NAMED)
    database.serve("self-made")

    assert not database.our_refusal(Case("sslmode=disable", user="either"))
    assert not database.our_refusal(Case("sslrootcert=self-made.crt", user="either"))
    for case in (Case("sslrootcert=private.crt", user="either"), Case(home="with-private", user="either")):
        assert "is not trusted" in database.our_refusal(case), case


def read_login(listener: socket.socket, context: ssl.SSLContext) -> bytes:
    """Plays a server that offers SCRAM with and without channel binding. Returns the client's first answer."""
    plain, _ = listener.accept()
    with plain:
        plain.recv(8)
        plain.sendall(b"S")
        with context.wrap_socket(plain, server_side=True) as encrypted, encrypted.makefile("rb") as reader:
            reader.read(int.from_bytes(reader.read(4), "big") - 4)
            offer = (10).to_bytes(4, "big") + b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0"
            encrypted.sendall(b"R" + (len(offer) + 4).to_bytes(4, "big") + offer)
            return reader.read(int.from_bytes(reader.read(5)[1:], "big") - 4)


@pytest.mark.parametrize(("query", "is_bound"), [("", True), ("channel_binding=disable", False)])
def test_a11_a_login_is_bound_to_the_servers_certificate_unless_that_is_disabled(
    database: Database, query: str, is_bound: bool
) -> None:
    files = database.files
    files.make("bound", "private", NAMED)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.folder / "bound.crt", files.folder / "bound.key")

    with ThreadPoolExecutor() as pool:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(60)
            client = pool.submit(database.our_refusal, Case(query, host="127.0.0.1", port=listener.getsockname()[1]))
            answer = read_login(listener, context)
        assert client.result()
    assert (b"p=tls-server-end-point" in answer) == is_bound


def test_t10_the_root_file_may_hold_only_an_intermediate_authority(database: Database) -> None:
    files = database.files
    files.make("division", "private", AUTHORITY, subject="division")
    files.make("team", "division", AUTHORITY, subject="team")
    files.make("of-team", "team", NAMED)
    files.make("other-team", "private", AUTHORITY, subject="team")
    files.make_list("by-team", "team")
    database.serve("of-team")
    full = "sslmode=verify-full&sslrootcert="

    for query in (f"{full}team.crt", f"{full}division.crt", "sslrootcert=team.crt"):
        assert not database.our_refusal(Case(query)), query
    for case, why in (
        (Case(f"{full}team.crt", host="127.0.0.1"), "does not name 127.0.0.1"),
        (Case(f"{full}other-team.crt"), "is not trusted"),
        (Case(f"{full}of-team.crt"), "is not trusted"),
        (Case(f"{full}team.crt&sslcrl=by-team.crl"), "add the root authority's certificate"),
        (Case("sslrootcert=system", "SSL_CERT_FILE=team.crt"), "add the root authority's certificate"),
    ):
        assert why in database.our_refusal(case), case


@pytest.mark.parametrize(
    ("extension", "days", "why"),
    [(AUTHORITY, -1, "expired"), ("basicConstraints=CA:FALSE", 2, "may not sign"), ("keyUsage=keyCertSign", 2, "may not sign")],
)
def test_t10_an_intermediate_authority_in_the_root_file_must_be_valid(
    database: Database, extension: str, days: int, why: str
) -> None:
    database.files.make("flawed", "private", extension, subject="flawed", days=days)
    database.files.make("of-flawed", "flawed", NAMED)
    database.serve("of-flawed")

    assert why in database.our_refusal(Case("sslmode=verify-ca&sslrootcert=flawed.crt"))


def test_t10_variables_for_the_applications_own_connections_do_not_keep_us_out(database: Database) -> None:
    database.files.make("named", "private", NAMED)
    database.serve("named")
    (database.files.folder / "replica").write_text("[shop]\nhostaddr=127.0.0.2\ntarget_session_attrs=standby\n")

    for variables in (
        "PGHOSTADDR=127.0.0.2",
        "PGTARGETSESSIONATTRS=standby",
        "PGSERVICE=shop PGSERVICEFILE=replica",
        "PGSSLMODE=no-verify",
    ):
        assert not database.our_refusal(Case("", variables)), variables
    assert "(sslmode=require)" in database.our_refusal(Case("", "PGSSLMODE=no-verify", user="plain"))


def test_t10_a_service_files_password_is_used_and_its_unknown_names_are_refused(database: Database) -> None:
    database.files.make("named", "private", NAMED)
    database.serve("named")
    (database.files.folder / "logins").write_text(SERVICES)

    def refusal(service: str) -> str:
        return database.our_refusal(Case("", f"PGSERVICE={service} PGSERVICEFILE=logins", user="guarded", password=""))

    assert not refusal("right")
    assert "the password is from the section that PGSERVICE names" in refusal("wrong")
    for service in ("capitals", "misspelt"):
        assert "has an unknown name" in refusal(service), service


def test_t10_a_direct_handshake_passes_a_tls_proxy_and_verifies_it(database: Database) -> None:
    database.files.make("named", "private", NAMED)
    database.serve("named")
    direct = "sslmode=verify-full&sslnegotiation=direct&sslrootcert="

    with database.tls_proxy("named", "postgresql") as port:
        assert not database.our_refusal(Case(f"{direct}private.crt", user="plain", port=port))
        assert not database.our_refusal(Case("sslmode=require", "PGSSLNEGOTIATION=direct", user="plain", port=port))
        assert "does not name" in database.our_refusal(Case(f"{direct}private.crt", host="127.0.0.1", port=port))
    with database.tls_proxy("named", "http/1.1") as port:
        assert "ALPN" in database.our_refusal(Case(f"{direct}private.crt", user="plain", port=port))


def test_t10_a_server_without_direct_handshakes_is_asked_for_tls_and_verified(database: Database) -> None:
    database.files.make("named", "private", NAMED)
    database.serve("named")
    direct = "sslmode=verify-full&sslnegotiation=direct&sslrootcert=private.crt"

    assert not database.our_refusal(Case(direct))
    assert "does not name" in database.our_refusal(Case(direct, host="127.0.0.1", user="either"))


@dataclass(frozen=True)
class Kind:
    """A kind of server certificate. `cure` is what Leasehold must say where only psql accepts it."""

    issuer: str
    extensions: tuple[str, ...] = (NAMED,)
    subject: str = "localhost"
    days: int = 2
    key: str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256"
    cure: str = ""


KINDS = {
    "usual": Kind("private"),
    "rsa": Kind("private", key="-newkey rsa:2048"),
    "p-521": Kind("private", key="-newkey ec -pkeyopt ec_paramgen_curve:P-521", cure="P-256 or P-384"),
    "other-name": Kind("private", ("subjectAltName=DNS:stranger.example",)),
    "address": Kind("private", ("subjectAltName=IP:127.0.0.1",), subject="db"),
    "address-as-dns-name": Kind("private", ("subjectAltName=DNS:127.0.0.1",)),
    "address-and-common-name": Kind("private", ("subjectAltName=IP:127.0.0.2",)),
    "common-name": Kind("private", ("basicConstraints=CA:FALSE",)),
    "version-1": Kind("private", ()),
    "marked-as-authority": Kind("private", (AUTHORITY, NAMED)),
    "expired": Kind("private", days=-1),
    "expired-version-1": Kind("private", (), days=-1),
    "for-clients": Kind("private", (NAMED, "extendedKeyUsage=clientAuth")),
    "for-netscape-clients": Kind("private", (NAMED, "nsCertType=client")),
    "only-for-signing": Kind("private", (AUTHORITY, NAMED, "keyUsage=keyCertSign")),
    "unknown-extension": Kind("private", (NAMED, "1.2.3.4=critical,ASN1:NULL")),
    "named-as-issuer": Kind("private", (NAMED, "authorityKeyIdentifier=none"), subject="private"),
    "named-as-issuer-with-key-id": Kind("private", (NAMED, "authorityKeyIdentifier=keyid:always"), subject="private"),
    "self-signed": Kind("self-signed", (AUTHORITY,)),
    "self-signed-version-1": Kind("self-signed-version-1", ()),
    "self-signed-no-authority": Kind("self-signed-no-authority", (NAMED, "basicConstraints=CA:FALSE")),
    "of-public": Kind("public"),
    "public-stranger": Kind("public", ("subjectAltName=DNS:stranger.example",)),
    "through-intermediate": Kind("intermediate"),
    "version-1-through-intermediate": Kind("intermediate", (), cure="issue it as version 3"),
    "through-no-authority": Kind("no-intermediate"),
    "through-too-many": Kind("surplus"),
    "of-expired-root": Kind("expired-root"),
    "of-version-1-root": Kind("version-1-root"),
    "of-no-authority": Kind("no-root"),
    "of-root-that-may-not-sign": Kind("list-root"),
    "within-constraints": Kind("constrained-root"),
    "outside-constraints": Kind("constrained-root", ("subjectAltName=DNS:localhost,DNS:stranger.example",)),
    "common-name-outside-constraints": Kind(
        "constrained-root", ("basicConstraints=CA:FALSE",), subject="stranger.example"
    ),
}
# The intermediate authorities that are valid by themselves.
INTERMEDIATES = ("intermediate", "surplus")
MODES = ("", "disable", "prefer", "require", "verify-ca", "verify-full")


@pytest.fixture(scope="module")
def authorities(database: Database) -> None:
    version = commands.run(os.environ["PSQL"], "--version").split()[2]
    assert int(version.split(".")[0]) >= 17

    files = database.files
    files.make_root("unrelated", AUTHORITY)
    files.make_root("expired-root", AUTHORITY, days=-1)
    files.make_root("version-1-root")
    files.make_root("no-root", "basicConstraints=CA:FALSE")
    files.make_root("list-root", AUTHORITY, "keyUsage=cRLSign")
    files.make_root("short-root", f"{AUTHORITY},pathlen:0")
    files.make_root("constrained-root", AUTHORITY, "nameConstraints=critical,permitted;DNS:localhost")
    files.make("intermediate", "private", AUTHORITY, subject="intermediate")
    files.make("no-intermediate", "private", "basicConstraints=CA:FALSE", subject="no-intermediate")
    files.make("surplus", "short-root", AUTHORITY, subject="surplus")


def compare(database: Database, case: Case, cure: str = "", may_accept_more: bool = False) -> str:
    """Prints one row of the table. Returns it if it has a difference that is not allowed."""
    theirs = database.psql_refusal(case)
    ours = database.our_refusal(case)
    row = f"{case}: psql {'refuses' if theirs else 'accepts'}, Leasehold {'refuses' if ours else 'accepts'}"
    print(row)

    if theirs and not ours and not may_accept_more:
        return f"{row}\n{theirs}"
    if ours and not theirs and not (cure and cure in ours):
        return f"{row}\n{ours}"
    return ""


def cases_of(files: Certificates, name: str) -> Iterator[Case]:
    """Each mode with each root file, and the mode that checks names also with another host."""
    path = [f"{it}.crt" for it in files.path(name)]
    files.join("bundle.crt", "unrelated.crt", *path[1:])
    files.join("with-root/.postgresql/root.crt", path[-1])
    roots = dict.fromkeys(("", "system", "unrelated.crt", "bundle.crt", *path))

    for mode, root in itertools.product(MODES, roots):
        yield Case("&".join(f"{key}={value}" for key, value in (("sslmode", mode), ("sslrootcert", root)) if value))
    for mode in MODES[1:]:
        yield Case(f"sslmode={mode}", home="with-root")
    yield Case(f"sslmode=verify-full&sslrootcert={path[-1]}", host="127.0.0.1")


@pytest.mark.psql
@pytest.mark.usefixtures("authorities")
@pytest.mark.parametrize("name", KINDS)
def test_t10_modes_and_root_files_mean_what_they_mean_to_psql(database: Database, name: str) -> None:
    kind = KINDS[name]
    assert name not in database.files.issuers, "it would replace another certificate"
    database.files.make(name, kind.issuer, *kind.extensions, subject=kind.subject, key=kind.key, days=kind.days)
    database.serve(name)
    assert not database.psql_refusal(Case("sslmode=require")), "the server must work"

    differences = []
    for case in cases_of(database.files, name):
        # The two exceptions: the system's authorities count in every mode, for a certificate that names the host. And
        # the root file may hold an intermediate authority alone.
        is_of_system = name == "of-public" and case.host == "localhost"
        names_intermediate = kind.issuer in INTERMEDIATES and case.query.endswith(f"sslrootcert={kind.issuer}.crt")
        differences.append(compare(database, case, kind.cure, is_of_system or names_intermediate))
    assert not any(differences), "\n".join(filter(None, differences))


FULL = "sslmode=verify-full&sslrootcert=private.crt"
# Each case, and what Leasehold must say if only psql accepts it.
SETTINGS = {
    **dict.fromkeys(
        (
            *(
                Case(f"{FULL}&sslcrl={it}.crl")
                for it in ("clean", "revoked", "revoked-intermediate", "partial", "stale")
            ),
            *(Case(FULL, f"PGSSLCRL={it}.crl") for it in ("clean", "revoked", "forged")),
            *(Case(FULL, f"PGSSLCRLDIR={it}-lists") for it in ("clean", "revoked")),
            Case(FULL, home="with-list"),
            Case(FULL, "PGSSLCRL=clean.crl", home="with-list"),
            Case("sslmode=require", "PGSSLCRL=revoked.crl"),
            *(
                Case("", f"PGSSLMODE={mode} PGSSLROOTCERT={it}.crt")
                for mode in MODES[1:]
                for it in ("private", "unrelated")
            ),
            Case("", "PGSSLROOTCERT=system"),
            Case("sslmode=disable", "PGSSLROOTCERT=system", user="either"),
            Case("sslrootcert=private.crt", "PGSSLROOTCERT=unrelated.crt"),
            Case("sslrootcert=", "PGSSLROOTCERT=unrelated.crt"),
            Case("sslrootcert=unrelated.crt", "PGREQUIRESSL=1", user="either"),
            *(Case(f"ssl_{bound}_protocol_version=TLSv1.{it}") for bound in ("min", "max") for it in (1, 2, 3)),
            Case("sslmode=require", "PGSSLMINPROTOCOLVERSION=TLSv1.3"),
            *(
                Case("", f"PGREQUIREAUTH={methods}", user=user)
                for methods in ("none", "!none", "scram-sha-256", "md5,password", "!scram-sha-256,!md5")
                for user in ("secure", "guarded")
            ),
            *(
                Case("", f"PGCHANNELBINDING={it}", user=user)
                for it in ("prefer", "require")
                for user in ("secure", "guarded")
            ),
            Case("", user="machine"),
            Case("", home="with-client", user="machine"),
            Case("sslcert=machine.crt", home="with-client", user="machine"),
            Case("sslcertmode=disable", "PGSSLCERT=machine.crt PGSSLKEY=machine.key", user="machine"),
            Case("sslmode=require&sslcert=impostor.crt&sslkey=impostor.key", user="either"),
            Case("", "PGSSLCERTMODE=require"),
            Case("", "PGGSSENCMODE=require"),
            Case(FULL, "PGHOSTADDR=127.0.0.1"),
            Case("", "PGSSLNEGOTIATION=direct"),
            Case(FULL, "PGSSLSNI=0"),
            *(Case("", f"PGSERVICE={it} PGSERVICEFILE=services") for it in (*SECTIONS, "absent")),
            *(
                Case("", f"PGSERVICE={service} PGSERVICEFILE=services {variable}", user="guarded", password=password)
                for service in ("right", "wrong")
                for variable in ("", "PGPASSWORD=a", "PGPASSWORD=b")
                for password in ("", "a")
            ),
            Case("sslmode=require", "PGSERVICE=strict PGSERVICEFILE=services"),
            Case("", "PGSERVICE=lax PGSERVICEFILE=services PGSSLMODE=verify-full"),
            Case(f"{FULL}&host=localhost,127.0.0.1", host=""),
            Case(f"{FULL}&host=127.0.0.1&host=localhost", host=""),
        ),
        "",
    ),
    Case("sslcert=impostor.crt&sslkey=impostor.key", user="either"): "refuses this process's certificate",
    Case("sslrootcert=unrelated.crt", user="either"): "is not trusted",
    Case("sslmode=allow"): "expected disable, prefer",
    Case("", user="plain"): "use sslmode=disable",
    Case("sslmode=require&sslrootcert=absent.crt"): "absent.crt cannot be read",
    Case(FULL, "PGSSLCRL=absent.pem"): "absent.pem cannot be read",
    Case("sslmode=require&sslcrl=revoked.crl"): "add sslrootcert",
    Case("", "PGSSLCERTMODE=require", home="with-client"): "expected allow, disable",
}


def make_lists(files: Certificates) -> None:
    """For the certificate `served`. Each authority of its path needs a list."""
    files.make("forger", "forger", AUTHORITY, subject="intermediate")
    files.make_list("by-root", "private")
    files.make_list("by-root-revoking", "private", "intermediate")
    files.make_list("partial", "intermediate")
    files.make_list("revoking", "intermediate", "served")
    files.make_list("old", "intermediate", options="-crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z")
    files.make_list("by-forger", "forger")

    for name, second in (("clean", "partial"), ("revoked", "revoking"), ("stale", "old"), ("forged", "by-forger")):
        files.join(f"{name}.crl", "by-root.crl", f"{second}.crl")
        files.join(f"{name}-lists/first.crl", "by-root.crl")
        files.join(f"{name}-lists/second.crl", f"{second}.crl")
        files.openssl(f"rehash {name}-lists")
    files.join("revoked-intermediate.crl", "by-root-revoking.crl", "partial.crl")
    files.join("with-list/.postgresql/root.crl", "revoked.crl")


@pytest.mark.psql
@pytest.mark.usefixtures("authorities")
@pytest.mark.parametrize("newest", ["TLSv1.2", "TLSv1.3"])
def test_t10_variables_default_files_and_parameters_mean_what_they_mean_to_psql(
    database: Database, newest: str
) -> None:
    files = database.files
    files.make("served", "intermediate", NAMED)
    files.make("machine", "private", "basicConstraints=CA:FALSE", subject="machine")
    files.make("impostor", "unrelated", "basicConstraints=CA:FALSE", subject="machine")
    files.join("with-client/.postgresql/postgresql.crt", "machine.crt")
    files.join("with-client/.postgresql/postgresql.key", "machine.key")
    (files.folder / "services").write_text(SERVICES)
    make_lists(files)
    database.serve("served", "ssl_ca_file=clients.crt", f"ssl_max_protocol_version={newest}")
    assert not database.psql_refusal(Case(f"{FULL}&sslcrl=clean.crl")), "the lists must work"

    differences = [compare(database, case, cure) for case, cure in SETTINGS.items()]
    assert not any(differences), "\n".join(filter(None, differences))


@pytest.mark.psql
@pytest.mark.usefixtures("authorities")
@pytest.mark.parametrize("protocol", ["postgresql", "http/1.1"])
def test_t10_a_tls_proxy_is_trusted_as_by_psql(database: Database, protocol: str) -> None:
    database.files.make("named", "private", NAMED)
    database.serve("named")
    queries = [f"sslmode={mode}&sslrootcert={root}.crt" for mode in MODES[2:] for root in ("private", "unrelated")]

    with database.tls_proxy("named", protocol) as port:
        cases = [Case(f"{query}&sslnegotiation=direct", user="plain", port=port) for query in queries]
        is_accepted = not database.psql_refusal(Case("sslmode=require&sslnegotiation=direct", user="plain", port=port))
        assert is_accepted == (protocol == "postgresql"), "the proxy must work"
        differences = [compare(database, case) for case in cases]
    assert not any(differences), "\n".join(filter(None, differences))
