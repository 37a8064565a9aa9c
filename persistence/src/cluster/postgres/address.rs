//! The URL of a server: which of libpq's parameters it may have, and which files these name.
//!
//! What is not understood is refused: the driver would only log it, and `sslmod=verify-full` would pass for no wish at all.

use super::{passfile, primary};
use crate::cluster::Error;
use leasehold_credentials::{Authorities, File, Identity, Reread};
use leasehold_model::ClusterName;
use leasehold_model::secret::keyword_password;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::env;
use std::str::FromStr;

/// Read here.
const OURS: [&str; 6] = ["sslmode", "sslrootcert", "sslcert", "sslkey", "passfile", "target_session_attrs"];
/// Left to the driver.
const DRIVERS: [&str; 6] = ["user", "password", "host", "port", "dbname", "options"];

/// The most hosts in one URL.
const MAX_HOSTS: usize = 16;

/// How a database is reached, and what an error about that should say of it.
#[derive(Clone)]
pub(crate) struct Address {
    /// One at least. They differ in host, port and password.
    pub hosts: Vec<PgConnectOptions>,
    /// Whether a password was found.
    pub has_password: bool,
    /// What was asked for of TLS, as the URL would say it.
    pub tls: String,
}

/// The parameters of a URL.
struct Parameters<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Parameters<'a> {
    fn parse(query: &'a str) -> Result<Self, String> {
        let known = || OURS.into_iter().chain(DRIVERS);
        let mut all = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if pair.contains('@') && !known().any(|known| known == key) {
                return Err("what follows its ? is not a parameter; in a password write %3F for it".to_owned());
            }
            if !known().any(|known| known == key) {
                if let Some(("password", _)) = all.last() {
                    return Err(
                        "what follows its password is not a known parameter; in a password write %26 for &".to_owned()
                    );
                }
                let expected = known().collect::<Vec<_>>().join(", ");
                return Err(format!("the parameter {key:?} is not known here; expected one of {expected}"));
            }
            all.push((key, value));
        }
        Ok(Self(all))
    }

    /// The value of `key`, or else of the environment's `variable`, and where it was found.
    fn value<'n>(&self, key: &'n str, variable: &'n str) -> Result<Option<(&'n str, String)>, String> {
        let text = self.0.iter().rev().find(|(name, _)| *name == key).map(|(_, text)| text);
        let value = match text {
            Some(text) => Some((key, decoded(text).ok_or_else(|| format!("{key} is not percent-encoded"))?)),
            None => env::var(variable).ok().map(|value| (variable, value)),
        };
        Ok(value.filter(|(_, value)| !value.is_empty()))
    }

    /// Refuses what would have another server than the primary used.
    fn check_target(&self) -> Result<(), String> {
        for (key, value) in &self.0 {
            if *key == "target_session_attrs" && !["read-write", "primary", "any"].contains(value) {
                return Err(format!("{key}: {value:?} is not accepted; expected read-write, or nothing"));
            }
            if ["host", "port"].contains(key) && value.contains(',') {
                return Err(format!("{key}: name several hosts as in postgres://USER@HOST:PORT,HOST:PORT/DATABASE"));
            }
        }
        Ok(())
    }

    /// The file that `key` or `variable` names.
    fn file(&self, key: &'static str, variable: &'static str) -> Result<Option<File>, String> {
        Ok(self.value(key, variable)?.map(|(name, path)| File::new(name, path)))
    }

    /// With what is asked for, applied to `connect`; and that in words.
    fn tls(&self, mut connect: PgConnectOptions) -> Result<(PgConnectOptions, String), String> {
        let (name, text) = self.value("sslmode", "PGSSLMODE")?.unwrap_or(("sslmode", "prefer".to_owned()));
        let root = self.value("sslrootcert", "PGSSLROOTCERT")?;
        let mode = match text.as_str() {
            "disable" => PgSslMode::Disable,
            "prefer" => PgSslMode::Prefer,
            // As libpq has it: whoever names an authority wants it to be asked.
            "require" if root.is_some() => PgSslMode::VerifyCa,
            "require" => PgSslMode::Require,
            "verify-ca" => PgSslMode::VerifyCa,
            "verify-full" => PgSslMode::VerifyFull,
            // "allow", too: the driver would never use TLS.
            _ => {
                let accepted = "disable, prefer, require, verify-ca or verify-full";
                return Err(format!("{name}: {text:?} is not accepted; expected {accepted}"));
            }
        };
        connect = connect.ssl_mode(mode);
        let mut told = format!("sslmode={text}");
        match root {
            // Overrules the variable, which the driver reads too.
            Some((_, root)) if root == "system" => connect = connect.ssl_root_cert_from_pem(Vec::new()),
            Some((name, root)) => {
                let authorities = Authorities::parse(&File::new(name, &root).read()?)?;
                connect = connect.ssl_root_cert_from_pem(authorities.pem.into_bytes());
                told = format!("{told}, sslrootcert={root}");
            }
            None => {}
        }
        match (self.file("sslcert", "PGSSLCERT")?, self.file("sslkey", "PGSSLKEY")?) {
            (Some(cert), Some(key)) => {
                let Identity { chain_pem, key_pem, .. } = Identity::read_for_store(&cert, &key)?;
                connect = connect.ssl_client_cert_from_pem(chain_pem).ssl_client_key_from_pem(key_pem);
            }
            (None, None) => {}
            (Some(_), None) | (None, Some(_)) => {
                return Err("sslcert and sslkey are used together; one of them is missing".to_owned());
            }
        }
        Ok((connect, told))
    }

    /// The password that is not in the URL.
    fn password(&self, connect: &PgConnectOptions) -> Result<Option<String>, String> {
        if let Some(file) = self.file("passfile", "PGPASSFILE")? {
            return Ok(passfile::password(&file, connect)?);
        }
        let Some(file) = env::home_dir().map(|home| home.join(".pgpass")).filter(|file| file.exists()) else {
            return Ok(None);
        };
        Ok(passfile::password(&File::new("passfile", &file), connect).unwrap_or_else(|why| {
            tracing::warn!(path = %file.display(), %why, "the passfile is not used");
            None
        }))
    }
}

/// Whether one stands before the host.
fn has_password(url: &str) -> bool {
    let server = url.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    server.and_then(|server| server.rsplit_once('@')).is_some_and(|(user, _)| user.contains(':'))
}

/// One URL for each host of `base`, which has no parameters.
fn one_per_host(base: &str) -> Result<Vec<String>, String> {
    let start = base.find("://").map_or(0, |at| at + 3);
    let end = base[start..].find('/').map_or(base.len(), |at| start + at);
    let start = base[start..end].rfind('@').map_or(start, |at| start + at + 1);
    let hosts: Vec<_> = base[start..end].split(',').collect();
    if hosts.len() > MAX_HOSTS || (hosts.len() > 1 && hosts.contains(&"")) {
        return Err(format!("expected 1 to {MAX_HOSTS} hosts, with one comma between two of them"));
    }
    Ok(hosts.iter().map(|host| format!("{}{}{}", &base[..start], host.trim(), &base[end..])).collect())
}

/// `%2F` and the like.
fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&(mut byte), after)) = rest.split_first() {
        rest = after;
        if byte == b'%' {
            let digits = rest.get(..2).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
            byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
            rest = &rest[2..];
        }
        bytes.push(byte);
    }
    String::from_utf8(bytes).ok()
}

impl Address {
    /// # Errors
    /// [`Error::Incompatible`] names what is wrong with `url`, or with a file that it names.
    pub fn parse(url: &str) -> Result<Self, Error> {
        Self::of(url).map_err(|why| Error::Incompatible(format!("the URL of the PostgreSQL server: {why}")))
    }

    /// The address for each new connection of `application`.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn for_sessions(url: &str, application: String) -> Result<Reread<Self>, Error> {
        let url = url.to_owned();
        Reread::new(move || {
            let address = Self::parse(&url)?;
            // Poolers in session mode take no other parameters at the start of a session than the common ones.
            let name = |host: PgConnectOptions| host.application_name(&application).extra_float_digits(None);
            let hosts = address.hosts.into_iter().map(|host| name(host).disable_statement_logging()).collect();
            Ok(Self { hosts, ..address })
        })
    }

    /// Names the store of `cluster` in errors; without a password.
    pub fn place(&self, cluster: &ClusterName) -> String {
        let endpoints: Vec<_> = self.hosts.iter().map(primary::endpoint).collect();
        let database = self.hosts[0].get_database().unwrap_or_else(|| self.hosts[0].get_username());
        format!("PostgreSQL {}/{database}, cluster {cluster}", endpoints.join(","))
    }

    /// The file of the client's certificate, if `url` is valid and there is one.
    pub fn certificate(url: &str) -> Option<File> {
        let (_, query) = url.split_once('?').unwrap_or_default();
        Parameters::parse(query).ok()?.file("sslcert", "PGSSLCERT").ok()?
    }

    fn of(url: &str) -> Result<Self, String> {
        // It would become part of another value, which errors quote.
        if keyword_password(url).is_some() {
            return Err("password= is not one of its parameters; put ? before the first and & between them".to_owned());
        }
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let parameters = Parameters::parse(query)?;
        parameters.check_target()?;
        let mut all = Self { hosts: Vec::new(), has_password: true, tls: String::new() };
        for base in one_per_host(base)? {
            let Self { hosts, has_password, tls } = Self::of_one_host(&base, &parameters)?;
            all.hosts.extend(hosts);
            (all.has_password, all.tls) = (all.has_password && has_password, tls);
        }
        Ok(all)
    }

    fn of_one_host(base: &str, parameters: &Parameters<'_>) -> Result<Self, String> {
        let drivers = parameters.0.iter().filter(|(key, _)| DRIVERS.contains(key));
        // The driver takes a plus for a space, which only forms do.
        let mut left: Vec<_> = drivers.map(|(key, value)| format!("{key}={}", value.replace('+', "%2B"))).collect();
        let in_url = has_password(base) || parameters.0.iter().any(|(key, _)| *key == "password");
        let in_environment = env::var("PGPASSWORD").ok().filter(|password| !password.is_empty());
        if !in_url {
            // Keeps the driver from reading passfiles: it would log a line that it cannot read, with the password in it.
            left.push("password=".to_owned());
        }
        let connect =
            PgConnectOptions::from_str(&format!("{base}?{}", left.join("&"))).map_err(|error| error.to_string())?;
        let (mut connect, tls) = parameters.tls(connect)?;
        let mut has_password = in_url;
        if !in_url {
            let found = match in_environment {
                Some(password) => Some(password),
                None => parameters.password(&connect)?,
            };
            has_password = found.is_some();
            connect = connect.password(found.as_deref().unwrap_or_default());
        }
        Ok(Self { hosts: vec![connect], has_password, tls })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Certificates;
    use std::fs;

    fn refused(url: &str) -> String {
        match Address::parse(url).map(|it| it.tls) {
            Err(Error::Incompatible(why)) => why,
            other => panic!("{url}: {other:?}"),
        }
    }

    #[test]
    fn a_parameter_that_is_not_known_or_cannot_be_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("empty.pem").display().to_string();
        fs::write(&file, "").unwrap();
        for (query, part) in [
            ("sslmod=verify-full", "\"sslmod\" is not known here; expected one of sslmode"),
            ("connect_timeout=3", "\"connect_timeout\" is not known"),
            ("sslmode=allow", "sslmode: \"allow\" is not accepted; expected disable, prefer"),
            ("sslmode=verify_full", "sslmode: \"verify_full\" is not accepted"),
            ("sslrootcert=/no/such.pem", "sslrootcert: /no/such.pem cannot be read: No such file"),
            (&format!("sslrootcert={file}"), "is not a list of PEM certificates"),
            (&format!("sslcert=x.pem&sslkey={file}"), "sslcert: x.pem cannot be read: No such file"),
            ("sslmode=%2", "is not percent-encoded"),
            ("geheim42@db/x", "in a password write %3F"),
            ("target_session_attrs=standby", "\"standby\" is not accepted; expected read-write"),
            ("host=a,b", "host: name several hosts as in"),
            ("passfile=/no/such", "passfile: /no/such cannot be read: No such file"),
        ] {
            let told = refused(&format!("postgres://me@db/x?{query}"));
            assert!(told.contains(part), "{query}: {told}");
        }
    }

    #[test]
    fn each_host_of_a_url_has_its_port_and_shares_the_rest() {
        let address = Address::parse("postgres://me:a,b@db:7,[::1]:8,far/x?target_session_attrs=read-write").unwrap();
        let place = address.place(&ClusterName::new("c").unwrap());
        assert_eq!(place, "PostgreSQL db:7,[::1]:8,far:5432/x, cluster c");
        assert!(address.hosts.iter().all(|host| host.get_username() == "me" && host.get_database() == Some("x")));
        for hosts in ["a,,b".to_owned(), "a,".to_owned(), ["a"; MAX_HOSTS + 1].join(",")] {
            assert!(refused(&format!("postgres://me@{hosts}/x")).contains("expected 1 to 16 hosts"), "{hosts}");
        }
    }

    #[test]
    fn what_a_url_asks_for_of_tls_is_what_the_driver_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a b.pem");
        fs::copy(Certificates::make("db").files().ca, &path).unwrap();
        let root = path.display().to_string().replace(' ', "%20");
        for (query, mode) in [
            (String::new(), PgSslMode::Prefer),
            ("sslmode=require".into(), PgSslMode::Require),
            (format!("sslmode=require&sslrootcert={root}"), PgSslMode::VerifyCa),
            ("sslmode=verify-full&sslrootcert=system".into(), PgSslMode::VerifyFull),
            ("sslmode=disable".into(), PgSslMode::Disable),
        ] {
            let address = Address::parse(&format!("postgres://me:secret@db:7/x?{query}")).unwrap();
            let told = address.hosts[0].get_ssl_mode();
            assert!(std::mem::discriminant(&told) == std::mem::discriminant(&mode), "{query}: {told:?}");
            assert_eq!((address.hosts[0].get_host(), address.hosts[0].get_port()), ("db", 7));
            assert!(address.has_password);
        }
        let socket = Address::parse("postgres:///x?host=/run/pg&user=a%2Bb+c").unwrap();
        assert_eq!(socket.hosts[0].get_username(), "a+b+c");
        assert_eq!(socket.hosts[0].get_socket().unwrap().to_str(), Some("/run/pg"));
    }
}
