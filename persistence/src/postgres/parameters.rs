//! The parameters of a URL: which of libpq's it may have, and what they ask for.
//!
//! What is not understood is refused: the driver would only log it, and `sslmod=verify-full` would pass for no wish at all.

use super::passfile;
use super::relay::{ChannelBinding, Keepalives, Tls};
use leasehold_credentials::{Authorities, File, Identity};
use percent_encoding::percent_decode_str;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::env;
use std::sync::Arc;
use std::time::Duration;

/// Read here.
const OURS: [&str; 15] = [
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "channel_binding",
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
/// Left to the driver.
const DRIVERS: [&str; 5] = ["user", "host", "port", "dbname", "options"];
/// Accepted with the values that every connection satisfies.
const FIXED: [(&str, &[&str]); 6] = [
    ("target_session_attrs", &["read-write", "primary", "any"]),
    ("gssencmode", &["disable", "prefer"]),
    ("client_encoding", &["UTF8", "utf8", "UTF-8", "utf-8"]),
    ("sslcompression", &["0"]),
    ("sslnegotiation", &["postgres"]),
    ("sslsni", &["1"]),
];

/// Linux takes no longer keepalive times, and no more probes.
const MAX_SECONDS: u32 = 32_767;
const MAX_PROBES: u32 = 127;

/// Said instead of quoting what may be part of a password.
pub(super) const ENCODE: &str =
    "percent-encode special characters: in a password write %3F for ?, %2F for /, %40 for @, %26 for & and %25 for %";

/// The parameters of a URL.
pub(super) struct Parameters<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Parameters<'a> {
    pub fn parse(query: &'a str) -> Result<Self, String> {
        let known = || OURS.into_iter().chain(DRIVERS).chain(FIXED.map(|(key, _)| key));
        let mut all = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !known().any(|known| known == key) {
                if query.contains('@') {
                    return Err(format!("what follows its ? is not a list of known parameters; {ENCODE}"));
                }
                if let Some(("password", _)) = all.last() {
                    return Err(format!("what follows its password is not a known parameter; {ENCODE}"));
                }
                let expected = known().collect::<Vec<_>>().join(", ");
                return Err(format!("the parameter {key:?} is not known here; expected one of {expected}"));
            }
            check(key, value)?;
            all.push((key, value));
        }
        Ok(Self(all))
    }

    /// The last value of `key`, as it is written.
    pub fn raw(&self, key: &str) -> Option<&'a str> {
        self.0.iter().rev().find(|(name, _)| *name == key).map(|(_, text)| *text)
    }

    /// The value of `key`, unless it is empty.
    pub fn text(&self, key: &str) -> Result<Option<String>, String> {
        let text = self.raw(key).filter(|text| !text.is_empty());
        text.map(|text| decoded(text).ok_or_else(|| format!("{key} is not percent-encoded"))).transpose()
    }

    /// The value of `key`, or else of the environment's `variable`, and where it was found.
    fn value<'n>(&self, key: &'n str, variable: &'n str) -> Result<Option<(&'n str, String)>, String> {
        if self.raw(key).is_some() {
            return Ok(self.text(key)?.map(|value| (key, value)));
        }
        let value = env::var(variable).ok().map(|value| value.trim().to_owned());
        Ok(value.filter(|value| !value.is_empty()).map(|value| (variable, value)))
    }

    /// The file that `key` or `variable` names.
    pub fn file(&self, key: &'static str, variable: &'static str) -> Result<Option<File>, String> {
        Ok(self.value(key, variable)?.map(|(name, path)| File::new(name, path)))
    }

    fn number(&self, key: &str, max: u32) -> Result<Option<u32>, String> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| *number <= max);
        number.map(Some).ok_or_else(|| format!("{key}: {text:?} is not accepted; expected a number from 0 to {max}"))
    }

    /// `None` also for 0, which asks for the default.
    pub fn seconds(&self, key: &str) -> Result<Option<Duration>, String> {
        Ok(self.number(key, MAX_SECONDS)?.filter(|it| *it > 0).map(|it| Duration::from_secs(it.into())))
    }

    /// `None` also for 0, which sets no limit.
    pub fn max_sessions(&self) -> Result<Option<usize>, String> {
        Ok(self.number("max_sessions", u16::MAX.into())?.filter(|it| *it > 0).map(|it| it as usize))
    }

    /// The query of the URL that the driver reads.
    pub fn for_driver(&self) -> String {
        let drivers = self.0.iter().filter(|(key, _)| DRIVERS.contains(key));
        // The driver takes a plus for a space, and a hash for the end.
        let drivers = drivers.map(|(key, value)| format!("&{key}={}", value.replace('+', "%2B").replace('#', "%23")));
        // A password keeps the driver from reading passfiles: it would log a line that it cannot read.
        format!("password={}", drivers.collect::<String>())
    }

    pub fn keepalives(&self) -> Result<Keepalives, String> {
        let is_tuned = self.0.iter().any(|(key, _)| key.starts_with("keepalives_"));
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
        let Some((name, text)) = self.value("channel_binding", "PGCHANNELBINDING")? else {
            return Ok(ChannelBinding::Disable);
        };
        match text.as_str() {
            "disable" => Ok(ChannelBinding::Disable),
            "prefer" => Ok(ChannelBinding::Prefer),
            "require" => Ok(ChannelBinding::Require),
            _ => Err(format!("{name}: {text:?} is not accepted; expected disable, prefer or require")),
        }
    }

    /// What is asked of TLS; and that in words.
    pub fn tls(&self) -> Result<(Tls, String), String> {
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
        let (mut told, mut authorities) = (format!("sslmode={text}"), None);
        if let Some((name, root)) = root.filter(|(_, root)| root != "system") {
            authorities = Some(Arc::new(Authorities::parse(&File::new(name, &root).read()?)?));
            told = format!("{told}, sslrootcert={root}");
        }
        let identity = match (self.file("sslcert", "PGSSLCERT")?, self.file("sslkey", "PGSSLKEY")?) {
            (Some(cert), Some(key)) => Some(Arc::new(Identity::read_for_store(&cert, &key)?)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => {
                return Err("sslcert and sslkey are used together; one of them is missing".to_owned());
            }
        };
        Ok((Tls { mode, authorities, identity }, told))
    }

    /// The password that is not in the URL, and the advice for its refusal.
    pub fn password(&self, connect: &PgConnectOptions) -> Result<Option<(String, String)>, String> {
        // It is not trimmed: any character may belong to it.
        if let Some(password) = env::var("PGPASSWORD").ok().filter(|password| !password.is_empty()) {
            return Ok(Some(with_advice(password, "PGPASSWORD")));
        }
        let of_file = |file: File| {
            let origin =
                format!("the passfile {file}: the rest of the first line that fits, with \\\\ for a backslash");
            passfile::password(&file, connect).map(|found| found.map(|password| with_advice(password, &origin)))
        };
        if let Some(file) = self.file("passfile", "PGPASSFILE")? {
            return Ok(of_file(file)?);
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

/// Refuses a value that cannot be honoured.
fn check(key: &str, value: &str) -> Result<(), String> {
    if let Some((_, accepted)) = FIXED.iter().find(|(name, accepted)| *name == key && !accepted.contains(&value)) {
        return Err(format!("{key}: {value:?} is not accepted; expected {}, or nothing", accepted.join(", ")));
    }
    if ["host", "port"].contains(&key) && value.contains(',') {
        return Err(format!("{key}: name several hosts as in postgres://USER@HOST:PORT,HOST:PORT/DATABASE"));
    }
    Ok(())
}

/// `None` for an incomplete escape, invalid UTF-8 or a NUL.
fn decoded(text: &str) -> Option<String> {
    let is_complete = text.split('%').skip(1).all(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2);
    percent_decode_str(text).decode_utf8().ok().filter(|it| is_complete && !it.contains('\0')).map(String::from)
}
