//! The URL of a database: its hosts, its password and its parameters.

use super::Error;
use super::environment::Environment;
use super::host::Host;
use super::parameters::{ENCODE, Parameters};
use super::relay::{ChannelBinding, Methods, Relay, Tls, socket_folder};
use super::trust::{Encryption, Policy};
use leasehold_credentials::{File, Reread};
use leasehold_model::ClusterName;
use leasehold_model::secret::keyword_password;
use percent_encoding::percent_decode_str;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::str::FromStr;
use std::time::Duration;

/// The most hosts in one URL.
const MAX_HOSTS: usize = 16;
const URL_PASSWORD_ADVICE: &str = "a password in the URL must be percent-encoded, such as %25 for %";
const NO_PASSWORD_ADVICE: &str =
    "no password was found: set PGPASSWORD, or name a passfile in PGPASSFILE or by passfile=FILE in the URL";

/// A parsed database URL: the hosts to connect to, the connection settings, and advice for errors.
#[derive(Clone)]
pub(crate) struct Address {
    /// At least one host. They differ only in their name, port and password.
    pub hosts: Vec<Host>,
    /// What to check if the password is refused.
    pub password_advice: String,
    /// How long each exchange of a login may take. `None` if the URL does not set `connect_timeout`.
    pub connect_timeout: Option<Duration>,
    /// The most sessions that the store of objects may keep open. `None` if the URL sets no such limit.
    pub max_sessions: Option<usize>,
    application_name: Option<String>,
}

/// Removes the password from the `USER:PASSWORD@` part of `base`, which is a URL without its parameters. Returns the
/// remaining URL and the password.
fn split_password(base: &str) -> Result<(String, Option<&str>), String> {
    let (scheme, rest) = base.split_once("://").unwrap_or(("", base));

    // The last @ normally ends the login. But if the part before the only / is a complete server, a later @ belongs to
    // the database's name. A server is complete if it has a login, an IPv6 address or a port.
    let has_port = |server: &str| server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let is_complete = |server: &str| server.contains('@') || server.ends_with(']') || has_port(server);
    let searched = match rest.split_once('/') {
        Some((server, database)) if is_complete(server) && !database.contains('/') => server,
        Some(_) | None => rest,
    };
    let Some(at) = searched.rfind('@') else { return Ok((base.to_owned(), None)) };

    let login = &rest[..at];
    let place = &rest[at + 1..];
    let Some((user, password)) = login.split_once(':') else { return Ok((base.to_owned(), None)) };
    if login.contains('/') {
        // The / may be part of the password. A piece of the password would then be parsed as the host or the database,
        // and error messages quote those.
        return Err(format!("it has a / before its last @; {ENCODE}"));
    }
    Ok((format!("{scheme}://{user}@{place}"), Some(password).filter(|it| !it.is_empty())))
}

/// One URL for each host of `base`, which has no parameters.
fn one_per_host(base: &str) -> Result<Vec<String>, String> {
    // The hosts come after the scheme and any login, and before the database.
    let start = base.find("://").map_or(0, |at| at + 3);
    let end = base[start..].find('/').map_or(base.len(), |at| start + at);
    let start = base[start..end].rfind('@').map_or(start, |at| start + at + 1);
    let hosts: Vec<_> = base[start..end].split(',').collect();
    if hosts.len() > MAX_HOSTS || (hosts.len() > 1 && hosts.contains(&"")) {
        return Err(format!("expected 1 to {MAX_HOSTS} hosts, with one comma between two of them"));
    }
    Ok(hosts.iter().map(|host| format!("{}{}{}", &base[..start], host.trim(), &base[end..])).collect())
}

/// The URL that the driver reads. The driver accepts no user or port beside an empty host, so those become parameters.
fn for_driver(base: &str, parameters: &Parameters) -> String {
    let (scheme, rest) = base.split_once("://").unwrap_or_default();
    let (server, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, place) = server.rsplit_once('@').unwrap_or(("", server));
    let (host, port) = place.split_once(':').unwrap_or((place, ""));
    if !host.is_empty() {
        return format!("{base}?{}", parameters.for_driver());
    }

    let moved = [("user", user), ("port", port)].into_iter().filter(|(_, value)| !value.is_empty());
    let moved = moved.map(|(key, value)| format!("{key}={}&", value.replace('+', "%2B").replace('&', "%26")));
    format!("{scheme}:///{database}?{}{}", String::from_iter(moved), parameters.for_driver())
}

/// The driver's options for each host. `host` and `port` parameters replace the hosts and the ports of `base`.
fn drivers(base: &str, parameters: &Parameters) -> Result<Vec<PgConnectOptions>, String> {
    let mut of_base = Vec::new();
    for base in one_per_host(&base.replace('#', "%23"))? {
        of_base.push(PgConnectOptions::from_str(&for_driver(&base, parameters)).map_err(|error| error.to_string())?);
    }

    let names = parameters.list("host")?;
    let count = if names.is_empty() { of_base.len() } else { names.len() };
    if count > MAX_HOSTS || names.contains(&String::new()) {
        return Err(format!("host: expected 1 to {MAX_HOSTS} hosts, with one comma between two of them"));
    }
    let ports = parameters.list("port")?;
    if count > 1 && ports.len() > 1 && ports.len() != count {
        return Err(format!("port: expected one for all hosts, or one for each of the {count}"));
    }

    let mut drivers = Vec::new();
    for index in 0..count {
        let mut driver = of_base.get(index).unwrap_or(&of_base[0]).clone();
        let port = if ports.len() == count { ports.get(index) } else { ports.last() };
        if let Some(port) = port {
            driver = with_port(driver, port)?;
        }
        if let Some(name) = names.get(index) {
            driver = with_host(driver, name)?;
        }
        drivers.push(driver);
    }
    Ok(drivers)
}

fn with_port(driver: PgConnectOptions, port: &str) -> Result<PgConnectOptions, String> {
    let number = port.parse().map_err(|_| format!("port: {port:?} is not accepted; expected a number up to 65535"))?;
    Ok(driver.port(number))
}

/// `name` is a socket's folder, a host, or `HOST:PORT` as SQLAlchemy writes it.
fn with_host(driver: PgConnectOptions, name: &str) -> Result<PgConnectOptions, String> {
    if name.starts_with('/') {
        return Ok(driver.socket(name));
    }
    match name.rsplit_once(':') {
        // In an IPv6 address without brackets, the last colon is part of the address, and does not begin a port.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => with_port(driver.host(host), port),
        Some(_) | None => Ok(driver.host(name)),
    }
}

/// Makes the [`Host`] that `driver` names. It fails if a setting cannot be met for that host.
fn host(driver: PgConnectOptions, relay: Relay, parameters: &Parameters) -> Result<Host, String> {
    let is_tcp = socket_folder(&driver).is_none();
    if relay.binding == ChannelBinding::Require && (!is_tcp || relay.tls.policy.encryption == Encryption::Never) {
        return Err("channel_binding=require needs TLS, so neither sslmode=disable nor a Unix socket".to_owned());
    }
    if !is_tcp && let Some(peer) = parameters.inherited("requirepeer", "PGREQUIREPEER") {
        let name = peer.name;
        return Err(format!("{name}: a socket's owner is not checked; protect the socket's folder, and unset it"));
    }

    // As in libpq, a Unix socket has no TLS in any mode.
    let driver = if is_tcp { relay.tls.apply(driver) } else { driver.ssl_mode(PgSslMode::Disable) };
    Ok(Host { driver: driver.password(&relay.password), relay, claim: None })
}

impl Address {
    /// # Errors
    /// [`Error::Misconfigured`] names what is wrong with `url`, or with a file that it names.
    pub fn parse(url: &str) -> Result<Self, Error> {
        Self::of(url).map_err(|why| Error::Misconfigured(format!("the URL of the PostgreSQL server: {why}")))
    }

    /// The address for each new connection. Sessions are named `application`, unless the URL names them.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn for_sessions(url: &str, application: String) -> Result<Reread<Self>, Error> {
        let url = url.to_owned();
        Reread::new(move || {
            let mut address = Self::parse(&url)?;
            let name = address.application_name.as_ref().unwrap_or(&application);
            for Host { driver, .. } in &mut address.hosts {
                // Poolers in session mode accept only the common startup parameters, so do not send
                // `extra_float_digits`.
                *driver = driver.clone().application_name(name).extra_float_digits(None).disable_statement_logging();
            }
            Ok(address)
        })
    }

    /// Names the store of `cluster` in errors. It contains no password.
    pub fn place(&self, cluster: &ClusterName) -> String {
        format!("{}, cluster {cluster}", self.database())
    }

    /// Names the database in errors. It contains no password.
    pub fn database(&self) -> String {
        let endpoints: Vec<_> = self.hosts.iter().map(Host::endpoint).collect();
        let database = self.hosts[0].driver.get_database().unwrap_or_else(|| self.hosts[0].driver.get_username());
        format!("PostgreSQL {}/{database}", endpoints.join(","))
    }

    /// The file of the client's certificate, if `url` is valid and there is one.
    pub fn certificate(url: &str) -> Option<File> {
        let (_, query) = url.split_once('?').unwrap_or_default();
        let parameters = Parameters::parse(query, Environment::current().ok()?).ok()?;
        Some(Policy::new(&parameters).ok()?.client?.certificate.to_file())
    }

    fn of(url: &str) -> Result<Self, String> {
        // A misplaced `password=` would become part of another value, which errors quote.
        if keyword_password(url).is_some() {
            return Err("password= is not one of its parameters; put ? before the first and & between them".to_owned());
        }
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let (base, before_host) = split_password(base)?;
        let parameters = Parameters::parse(query, Environment::current()?)?;
        let in_url = parameters.raw("password").or(before_host).map(|it| percent_decode_str(it).decode_utf8());
        let in_url = in_url.transpose().map_err(|_| format!("its password is not UTF-8; {ENCODE}"))?;

        let tls = Tls::read(Policy::new(&parameters)?)?;
        let keepalives = parameters.keepalives()?;
        let binding = parameters.channel_binding()?;
        let methods = parameters.setting("require_auth", "PGREQUIREAUTH")?.map(Methods::parse).transpose()?;

        let mut hosts = Vec::new();
        let mut password_advice = String::new();
        for driver in drivers(&base, &parameters)? {
            let (password, advice) = match &in_url {
                Some(password) => (password.to_string(), URL_PASSWORD_ADVICE.to_owned()),
                None => parameters.password(&driver)?.unwrap_or_else(|| (String::new(), NO_PASSWORD_ADVICE.to_owned())),
            };
            if hosts.is_empty() || password.is_empty() {
                password_advice = advice;
            }
            let relay = Relay { keepalives, tls: tls.clone(), binding, methods: methods.clone(), password };
            hosts.push(host(driver, relay, &parameters)?);
        }

        let connect_timeout = parameters.seconds("connect_timeout")?;
        Ok(Self {
            hosts,
            password_advice,
            connect_timeout,
            max_sessions: parameters.max_sessions()?,
            application_name: parameters.text("application_name")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Certificates;
    use std::fs;

    fn refused(url: &str) -> String {
        match Address::parse(url).map(|it| it.database()) {
            Err(Error::Misconfigured(why)) => why,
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
            ("connect_timeout=3s", "connect_timeout: \"3s\" is not accepted; expected a number"),
            ("keepalives=yes", "keepalives: \"yes\" is not accepted"),
            ("keepalives_count=128", "expected a number from 0 to 127"),
            ("gssencmode=require", "gssencmode: \"require\" is not accepted; expected disable, prefer"),
            ("channel_binding=on", "channel_binding: \"on\" is not accepted"),
            ("channel_binding=require&sslmode=disable", "channel_binding=require needs TLS"),
            ("channel_binding=require&host=/run/pg", "channel_binding=require needs TLS"),
            ("application_name=a%00b", "application_name is not percent-encoded"),
            ("sslmode=allow", "sslmode: \"allow\" is not accepted; expected disable, prefer"),
            ("sslmode=verify_full", "sslmode: \"verify_full\" is not accepted"),
            ("sslrootcert=/no/such.pem", "sslrootcert: /no/such.pem cannot be read: No such file"),
            (&format!("sslrootcert={file}"), "is not a list of PEM certificates"),
            (&format!("sslcert=x.pem&sslkey={file}"), "sslcert: x.pem cannot be read: No such file"),
            ("sslmode=%2", "is not percent-encoded"),
            ("geheim42@db/x", "in a password write %3F"),
            ("target_session_attrs=standby", "\"standby\" is not accepted; expected read-write"),
            ("host=a,,b", "host: expected 1 to 16 hosts"),
            ("host=a,b&port=1,2,3", "port: expected one for all hosts"),
            ("require_auth=md5,!none", "require_auth: \"md5,!none\" is not accepted"),
            ("passfile=/no/such", "passfile: /no/such cannot be read: No such file"),
        ] {
            let told = refused(&format!("postgres://me@db/x?{query}"));
            assert!(told.contains(part), "{query}: {told}");
        }
    }

    #[test]
    fn a_password_that_breaks_the_url_is_refused_with_advice_and_never_shown() {
        for password in ["se/cret", "12/cret", "a@se/cret", "se?cret", "12?cret&x", "a@se?cret=1", "cret%ff", "/cret?"]
        {
            let url = format!("postgres://me:{password}@db/x?sslmode=require");
            let told = format!("{}: {}", crate::StoreUrl::Postgres(url.clone()), refused(&url));
            assert!(told.contains("percent-encode") && !told.contains("cret"), "{password}: {told}");
        }
    }

    #[test]
    fn the_name_of_a_database_may_have_an_at_sign() {
        assert_eq!(split_password("postgres://me:pw@db/a@b"), Ok(("postgres://me@db/a@b".to_owned(), Some("pw"))));
        for url in ["postgres://db:5432/a@b", "postgres://[::1]/a@b"] {
            assert_eq!(split_password(url), Ok((url.to_owned(), None)));
        }
    }

    #[test]
    fn each_host_of_a_url_has_its_port_and_shares_the_rest() {
        let address = Address::parse("postgres://me:a,b@db:7,[::1]:8,far/x?target_session_attrs=read-write").unwrap();
        let place = address.place(&ClusterName::new("c").unwrap());
        assert_eq!(place, "PostgreSQL db:7,[::1]:8,far:5432/x, cluster c");
        assert!(
            address
                .hosts
                .iter()
                .all(|host| host.driver.get_username() == "me" && host.driver.get_database() == Some("x"))
        );
        for hosts in ["a,,b".to_owned(), "a,".to_owned(), ["a"; MAX_HOSTS + 1].join(",")] {
            assert!(refused(&format!("postgres://me@{hosts}/x")).contains("expected 1 to 16 hosts"), "{hosts}");
        }
    }

    #[test]
    fn t10_repeated_host_parameters_are_a_list() {
        for (rest, expected) in [
            ("/x?host=a&host=b&port=7", "a:7,b:7"),
            (":7/x?host=a&host=b%3A8&host=[::1]:9&host=::1", "a:7,b:8,[::1]:9,::1:7"),
            ("/x?host=a,b&port=7,8", "a:7,b:8"),
            ("/x?host=a&port=7&host=/run/a:b&port=8", "a:7,/run/a:b:8"),
            ("db:1/x?host=a&port=7&port=8", "a:8"),
        ] {
            let address = Address::parse(&format!("postgres://me@{rest}")).unwrap();
            assert_eq!(address.database(), format!("PostgreSQL {expected}/x"), "{rest}");
        }
    }

    #[test]
    fn only_a_url_that_verifies_no_server_is_left_to_the_driver() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a b.pem");
        fs::copy(Certificates::make("db").files().ca, &path).unwrap();
        let root = path.display().to_string().replace(' ', "%20");
        for (query, needs_relay) in [
            (String::new(), false),
            ("sslmode=require".into(), false),
            (format!("sslmode=require&sslrootcert={root}"), true),
            (format!("sslrootcert={root}"), true),
            ("sslrootcert=system".into(), true),
            ("sslmode=verify-ca".into(), true),
            ("sslmode=disable".into(), false),
        ] {
            let address = Address::parse(&format!("postgres://me:secret@db:7/x?{query}")).unwrap();
            assert_eq!(address.hosts[0].relay.is_needed(true), needs_relay, "{query}");
            assert_eq!((address.hosts[0].driver.get_host(), address.hosts[0].driver.get_port()), ("db", 7));
            assert_ne!(address.password_advice, NO_PASSWORD_ADVICE);
        }
        let socket = Address::parse("postgres:///x?host=/run/pg&user=a%2Bb+c").unwrap();
        assert_eq!(socket.hosts[0].driver.get_username(), "a+b+c");
        assert_eq!(socket.hosts[0].driver.get_socket().unwrap().to_str(), Some("/run/pg"));
    }
}
