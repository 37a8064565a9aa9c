"""Certificates and revocation lists of many kinds, for a database at `localhost`."""

from pathlib import Path

from testbed import commands

EC = "-newkey ec -pkeyopt ec_paramgen_curve:P-256"
AUTHORITY = "basicConstraints=critical,CA:TRUE"
NAMED = "subjectAltName=DNS:localhost"


class Certificates:
    """Makes NAME.crt, NAME.key and NAME.crl in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.issuers: dict[str, str] = {}
        folder.mkdir()

    def openssl(self, words: str) -> None:
        commands.run("openssl", *words.split(), cwd=self.folder)

    def make(
        self, name: str, issuer: str, *extensions: str, subject: str = "localhost", key: str = EC, days: int = 2
    ) -> None:
        """`issuer` may be `name` itself. Without extensions, OpenSSL 3.0 makes version 1."""
        self.issuers[name] = issuer
        (self.folder / "extensions").write_text("\n".join(extensions))
        signer = f"-signkey {name}.key" if issuer == name else f"-CA {issuer}.crt -CAkey {issuer}.key"
        options = "-extfile extensions" if extensions else ""

        self.openssl(f"req -new {key} -nodes -keyout {name}.key -subj /CN={subject} -out request")
        self.openssl(f"x509 -req -in request {signer} {options} -days {days} -out {name}.crt")

    def make_root(self, name: str, *extensions: str, days: int = 2) -> None:
        self.make(name, name, *extensions, subject=name, days=days)

    def make_list(self, name: str, issuer: str, *revoked: str, options: str = "-crldays 2") -> None:
        (self.folder / "index").write_text("")
        (self.folder / "ca.conf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n")
        authority = f"ca -config ca.conf -cert {issuer}.crt -keyfile {issuer}.key"

        for certificate in revoked:
            self.openssl(f"{authority} -revoke {certificate}.crt")
        self.openssl(f"{authority} -gencrl {options} -out {name}.crl")

    def join(self, target: str, *sources: str) -> Path:
        """Writes the files `sources` into one."""
        path = self.folder / target
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o600)
        path.write_text("".join((self.folder / it).read_text() for it in sources))
        return path

    def path(self, name: str) -> list[str]:
        """The names from a certificate to its root."""
        issuer = self.issuers[name]
        return [name] if issuer == name else [name, *self.path(issuer)]
