//! The parameters of a URL: which of libpq's it may have, and what they ask for.
//!
//! An unknown parameter is refused. The driver would only log it, so a typo such as `sslmod=verify-full` would silently
//! leave the server unverified.
//!
//! The first password that exists counts: that of the URL, of the section that `PGSERVICE` names, of `PGPASSWORD`, and
//! of the passfile. Of that section, only the password and the settings for TLS and authentication count.
//!
//! `PGTARGETSESSIONATTRS` is ignored, and so is `PGHOSTADDR` if the URL names a server. `PGREQUIREPEER` is refused for
//! a socket. `connect_timeout` applies to each exchange of a login.

use super::environment::Environment;
use super::relay::{ChannelBinding, Keepalives};
use super::{passfile, service_file};
use leasehold_credentials::File;
use percent_encoding::percent_decode_str;
use sqlx::postgres::PgConnectOptions;
use std::env;
use std::time::Duration;

/// The parameters that this crate interprets.
const OURS: [&str; 25] = [
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslcertmode",
    "sslcrl",
    "sslcrldir",
    "sslnegotiation",
    "sslsni",
    "ssl_min_protocol_version",
    "ssl_max_protocol_version",
    "channel_binding",
    "require_auth",
    "host",
    "port",
    "password",
    "passfile",
    "application_name",
    "connect_timeout",
    "max_sessions",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
];
/// The parameters that are passed on to the driver.
const DRIVERS: [&str; 3] = ["user", "dbname", "options"];
/// Parameters that change nothing here. They are accepted only with values that all our connections satisfy anyway.
///
/// Each entry has the name, the environment variable, and the accepted values. The variable is listed only if ignoring
/// it would make a connection less safe. One that only chooses among servers is meant for the application's own
/// connections.
const FIXED: [(&str, Option<&str>, &[&str]); 5] = [
    ("target_session_attrs", None, &["read-write", "primary", "any", "prefer-standby"]),
    ("gssencmode", Some("PGGSSENCMODE"), &["disable", "prefer"]),
    ("min_protocol_version", Some("PGMINPROTOCOLVERSION"), &["3.0"]),
    ("client_encoding", None, &["UTF8", "utf8", "UTF-8", "utf-8"]),
    ("sslcompression", None, &["0"]),
];

/// Linux's limits for keepalive times and for the number of probes.
const MAX_SECONDS: u32 = 32_767;
const MAX_PROBES: u32 = 127;

/// The advice that errors give instead of quoting text which may be part of a password.
pub(super) const ENCODE: &str =
    "percent-encode special characters: in a password write %3F for ?, %2F for /, %40 for @, %26 for & and %25 for %";

/// A value, with the name of the URL parameter or environment variable that it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    pub name: &'static str,
    pub value: String,
}

impl Setting {
    pub fn to_file(&self) -> File {
        File::new(self.name, &self.value)
    }

    /// The error that refuses this value.
    pub fn not_accepted(&self, expected: &str) -> String {
        format!("{}: {:?} is not accepted; expected {expected}", self.name, self.value)
    }
}

/// The parameters of a URL, and the environment that supplies those which it lacks.
pub(crate) struct Parameters<'a> {
    pairs: Vec<(&'a str, &'a str)>,
    environment: Environment,
}

impl<'a> Parameters<'a> {
    pub(super) fn parse(query: &'a str, environment: Environment) -> Result<Self, String> {
        let known = || OURS.into_iter().chain(DRIVERS).chain(FIXED.map(|(key, ..)| key));
        let mut all = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !known().any(|known| known == key) {
                // In these two cases the unknown key may be a piece of a password, so the error must not quote it.
                if query.contains('@') {
                    return Err(format!("what follows its ? is not a list of known parameters; {ENCODE}"));
                }
                if let Some(("password", _)) = all.last() {
                    return Err(format!("what follows its password is not a known parameter; {ENCODE}"));
                }
                let expected = known().collect::<Vec<_>>().join(", ");
                return Err(format!("the parameter {key:?} is not known here; expected one of {expected}"));
            }
            all.push((key, value));
        }

        let parameters = Self { pairs: all, environment };
        parameters.refuse_unmet()?;
        Ok(parameters)
    }

    /// Refuses the settings that no connection of ours can meet.
    fn refuse_unmet(&self) -> Result<(), String> {
        for (key, variable, accepted) in FIXED {
            // A setting that `FIXED` lists without a variable does not affect safety, so only the URL's value is
            // checked.
            if variable.is_some() || self.text(key)?.is_some() {
                self.choice(key, variable.unwrap_or_default(), accepted)?;
            }
        }
        Ok(())
    }

    /// The last value of `key`, as it is written.
    pub fn raw(&self, key: &str) -> Option<&'a str> {
        self.pairs.iter().rev().find(|(name, _)| *name == key).map(|(_, text)| *text)
    }

    /// The value of `key`, unless it is empty.
    pub fn text(&self, key: &str) -> Result<Option<String>, String> {
        let text = self.raw(key).filter(|text| !text.is_empty());
        text.map(|text| decoded(text).ok_or_else(|| format!("{key} is not percent-encoded"))).transpose()
    }

    /// The values of a parameter that may be repeated, and may have commas between them.
    pub fn list(&self, key: &str) -> Result<Vec<String>, String> {
        let mut values = Vec::new();
        for (_, text) in self.pairs.iter().filter(|(name, text)| *name == key && !text.is_empty()) {
            let text = decoded(text).ok_or_else(|| format!("{key} is not percent-encoded"))?;
            values.extend(text.split(',').map(|value| value.trim().to_owned()));
        }
        Ok(values)
    }

    /// An environment variable, unless it is empty.
    pub fn variable(&self, name: &'static str) -> Option<Setting> {
        let value = self.environment.variables.get(name)?.trim();
        if value.is_empty() {
            return None;
        }
        Some(Setting { name, value: value.to_owned() })
    }

    /// The fallback for a `key` that the URL lacks: its value in the service's section, or else `variable`.
    pub fn inherited(&self, key: &'static str, variable: &'static str) -> Option<Setting> {
        match self.environment.service.get(key) {
            Some(value) if !value.is_empty() => Some(Setting { name: key, value: value.clone() }),
            Some(_) | None => self.variable(variable),
        }
    }

    /// The value of `key` in the URL, with `inherited` as the fallback. If the URL gives `key` an empty value, the
    /// result is `None`, and the fallback is not used.
    pub fn setting(&self, key: &'static str, variable: &'static str) -> Result<Option<Setting>, String> {
        if self.raw(key).is_none() {
            return Ok(self.inherited(key, variable));
        }
        Ok(self.text(key)?.map(|value| Setting { name: key, value }))
    }

    /// As `setting`, but the value must be one of `accepted`. Unlike there, an empty value in the URL does not turn off
    /// the fallback.
    pub fn choice(
        &self,
        key: &'static str,
        variable: &'static str,
        accepted: &[&'static str],
    ) -> Result<Option<&'static str>, String> {
        let Some(setting) = self.setting(key, variable)?.or_else(|| self.inherited(key, variable)) else {
            return Ok(None);
        };
        match accepted.iter().find(|it| **it == setting.value) {
            Some(chosen) => Ok(Some(chosen)),
            None => Err(setting.not_accepted(&format!("{}, or nothing", accepted.join(", ")))),
        }
    }

    /// The file `name` in `~/.postgresql` as the value of `key`, if it exists.
    pub fn default_file(&self, key: &'static str, name: &str) -> Option<Setting> {
        self.environment.default_files.get(name).map(|path| Setting { name: key, value: path.clone() })
    }

    fn number(&self, key: &str, max: u32) -> Result<Option<u32>, String> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| *number <= max);
        number.map(Some).ok_or_else(|| format!("{key}: {text:?} is not accepted; expected a number from 0 to {max}"))
    }

    /// The value of `key` as a duration. It is `None` if the key is missing or 0, which both ask for the default.
    pub fn seconds(&self, key: &str) -> Result<Option<Duration>, String> {
        Ok(self.number(key, MAX_SECONDS)?.filter(|it| *it > 0).map(|it| Duration::from_secs(it.into())))
    }

    /// The limit on sessions. It is `None` if the key is missing or 0, which both set no limit.
    pub fn max_sessions(&self) -> Result<Option<usize>, String> {
        Ok(self.number("max_sessions", u16::MAX.into())?.filter(|it| *it > 0).map(|it| it as usize))
    }

    /// The query of the URL that the driver reads.
    pub fn for_driver(&self) -> String {
        let drivers = self.pairs.iter().filter(|(key, _)| DRIVERS.contains(key));
        // Escape `+` and `#`. The driver would read `+` as a space, and `#` as the end of the query.
        let drivers = drivers.map(|(key, value)| format!("&{key}={}", value.replace('+', "%2B").replace('#', "%23")));
        // An empty password keeps the driver from reading passfiles. It would log any line that it cannot parse.
        format!("password={}", drivers.collect::<String>())
    }

    pub fn keepalives(&self) -> Result<Keepalives, String> {
        let is_tuned = self.pairs.iter().any(|(key, _)| key.starts_with("keepalives_"));
        let user_timeout = self.number("tcp_user_timeout", MAX_SECONDS * 1000)?.filter(|it| *it > 0);
        Ok(Keepalives {
            enabled: self.number("keepalives", 1)?.map_or(is_tuned, |it| it == 1),
            idle: self.seconds("keepalives_idle")?,
            interval: self.seconds("keepalives_interval")?,
            count: self.number("keepalives_count", MAX_PROBES)?.filter(|it| *it > 0),
            user_timeout: user_timeout.map(|it| Duration::from_millis(it.into())),
        })
    }

    pub fn channel_binding(&self) -> Result<ChannelBinding, String> {
        Ok(match self.choice("channel_binding", "PGCHANNELBINDING", &["disable", "prefer", "require"])? {
            Some("require") => ChannelBinding::Require,
            Some("disable") => ChannelBinding::Disable,
            _ => ChannelBinding::Prefer,
        })
    }

    /// Finds the password for a URL that has none. Returns it with the advice to give if it is refused.
    ///
    /// As in libpq, the service's password comes first. But a service that names another server or user is the
    /// application's own, so its password comes last.
    pub fn password(&self, connect: &PgConnectOptions) -> Result<Option<(String, String)>, String> {
        const ORIGIN: &str = "the section that PGSERVICE names, but the server and the user are not";
        let service = &self.environment.service;
        let in_service = service.get("password").filter(|password| !password.is_empty());
        let in_service = in_service.map(|password| with_advice(password.clone(), ORIGIN));

        if in_service.is_some() && !service_file::names_another_login(service, connect) {
            return Ok(in_service);
        }
        Ok(self.password_outside_service(connect)?.or(in_service))
    }

    /// The password in `PGPASSWORD`, a named passfile, or `~/.pgpass`, with its advice.
    fn password_outside_service(&self, connect: &PgConnectOptions) -> Result<Option<(String, String)>, String> {
        // This variable is not trimmed, because spaces may belong to the password.
        if let Some(password) = self.environment.variables.get("PGPASSWORD").filter(|password| !password.is_empty()) {
            return Ok(Some(with_advice(password.clone(), "PGPASSWORD")));
        }

        let of_file = |file: File| {
            let origin =
                format!("the passfile {file}: the rest of the first line that fits, with \\\\ for a backslash");
            passfile::password(&file, connect).map(|found| found.map(|password| with_advice(password, &origin)))
        };
        if let Some(named) = self.setting("passfile", "PGPASSFILE")? {
            return Ok(of_file(named.to_file())?);
        }

        let Some(file) = env::home_dir().map(|home| home.join(".pgpass")).filter(|file| file.exists()) else {
            return Ok(None);
        };
        Ok(of_file(File::new("passfile", &file)).unwrap_or_else(|why| {
            tracing::warn!(path = %file.display(), %why, "the passfile is not used");
            None
        }))
    }
}

fn with_advice(password: String, origin: &str) -> (String, String) {
    let blanks = if password.trim() == password { "" } else { "; it begins or ends with a space or a line break" };
    (password, format!("the password is from {origin}{blanks}"))
}

/// Decodes percent escapes. Returns `None` for an incomplete escape, invalid UTF-8 or a NUL.
fn decoded(text: &str) -> Option<String> {
    let is_complete = text.split('%').skip(1).all(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2);
    percent_decode_str(text).decode_utf8().ok().filter(|it| is_complete && !it.contains('\0')).map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The password for `me` at `db:5432`. `service` has its parameters as `NAME=VALUE`.
    fn password(service: &str, variable: Option<&str>) -> String {
        let mut environment = Environment::default();
        for (name, value) in service.split_whitespace().filter_map(|word| word.split_once('=')) {
            environment.service.insert(name.to_owned(), value.to_owned());
        }
        environment.variables.extend(variable.map(|value| ("PGPASSWORD".to_owned(), value.to_owned())));

        // An empty passfile stands in for that of the user who runs the test.
        let passfile = tempfile::NamedTempFile::new().unwrap();
        environment.variables.insert("PGPASSFILE".to_owned(), passfile.path().display().to_string());

        let connect = PgConnectOptions::new_without_pgpass().host("db").port(5432).username("me");
        Parameters::parse("", environment).unwrap().password(&connect).unwrap().unwrap().0
    }

    #[test]
    fn t10_a_services_password_comes_first_unless_the_service_names_another_server_or_user() {
        for (service, variable, expected) in [
            ("password=service", None, "service"),
            ("password=service", Some("variable"), "service"),
            ("password=service host=standby,db port=5432 user=me", Some("variable"), "service"),
            ("password=service host=shop", Some("variable"), "variable"),
            ("password=service hostaddr=127.0.0.2", Some("variable"), "variable"),
            ("password=service port=6432", Some("variable"), "variable"),
            ("password=service user=shop", Some("variable"), "variable"),
            ("password=service host=alias", None, "service"),
            ("password=", Some("variable"), "variable"),
        ] {
            assert_eq!(password(service, variable), expected, "{service} with {variable:?}");
        }
    }
}
