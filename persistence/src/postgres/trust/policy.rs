//! What a URL, the variables and the default files ask of TLS. Nothing here reads a file or the process's variables.
//!
//! The *root file* is `sslrootcert`, or else `PGSSLROOTCERT`, or else `~/.postgresql/root.crt` if that exists.
//!
//! | `sslmode` | Without a root file | With a root file |
//! | --- | --- | --- |
//! | `disable` | No TLS | No TLS |
//! | `prefer` | TLS if the server has it, with any certificate | As `verify-ca`, if the server has TLS |
//! | `require` | TLS with any certificate | As `verify-ca` |
//! | `verify-ca` | As `verify-full` | The certificate must lead to the root file. |
//! | `verify-full` | The name must match, under a system authority. | As `verify-ca`, and the name must match. |
//!
//! `sslrootcert=system` means `verify-full`, and `sslcertmode=require` is refused. With `sslnegotiation=direct`, a
//! server that takes no direct handshake is asked for TLS in the usual way. Among several servers, one whose
//! certificate is refused is skipped.

use crate::postgres::parameters::{Parameters, Setting};

/// The value of `sslrootcert` that names the system's authorities.
const SYSTEM: &str = "system";

/// Whether a connection over TCP has TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encryption {
    Never,
    /// TLS is used unless the server says that it has none.
    Preferred,
    Required,
}

/// The versions of TLS that libpq has names for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    /// 1.0 and 1.1, which are never used.
    Obsolete,
    Tls12,
    Tls13,
}

/// How a server's certificate is checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verification {
    /// The file of `sslrootcert`. Without it, only the system's authorities count.
    pub root_file: Option<Setting>,
    /// Whether a certificate must name the host even if it leads to the root file.
    pub needs_name: bool,
    /// The file of `sslcrl`, with revocation lists.
    pub list_file: Option<Setting>,
    /// The folder of `sslcrldir`, with revocation lists.
    pub list_folder: Option<Setting>,
}

/// The client's certificate and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClientFiles {
    pub certificate: Setting,
    pub key: Setting,
    /// Whether they are the default files, which no setting names. Those may be meant for another database.
    pub are_defaults: bool,
}

/// All that is asked of TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Policy {
    pub encryption: Encryption,
    /// How the server's certificate is checked. With `None`, any certificate is accepted.
    pub verification: Option<Verification>,
    pub client: Option<ClientFiles>,
    pub versions: Vec<Version>,
    /// Whether the handshake tells the host's name (SNI).
    pub sends_name: bool,
    /// Whether the handshake begins at once, without PostgreSQL's request for TLS before it.
    pub is_direct: bool,
    /// The mode and the root file as a URL would say them, for errors.
    pub summary: String,
}

impl Policy {
    /// Reads the settings as libpq 16 does.
    pub fn new(parameters: &Parameters<'_>) -> Result<Self, String> {
        let root = parameters.setting("sslrootcert", "PGSSLROOTCERT")?;
        let is_system = root.as_ref().is_some_and(|it| it.value == SYSTEM);
        let mode = mode(parameters, is_system)?;
        let encryption = match mode {
            "disable" => Encryption::Never,
            "prefer" => Encryption::Preferred,
            _ => Encryption::Required,
        };

        let is_direct =
            parameters.choice("sslnegotiation", "PGSSLNEGOTIATION", &["postgres", "direct"])? == Some("direct");
        if is_direct && encryption != Encryption::Required {
            return Err("sslnegotiation=direct (or PGSSLNEGOTIATION) needs sslmode=require or stricter".to_owned());
        }

        let mut policy = Self {
            encryption,
            verification: None,
            client: None,
            versions: versions(parameters)?,
            sends_name: parameters.choice("sslsni", "PGSSLSNI", &["0", "1"])? != Some("0"),
            is_direct,
            summary: format!("sslmode={mode}"),
        };
        if encryption == Encryption::Never {
            return Ok(policy);
        }

        let root = root.or_else(|| parameters.default_file("sslrootcert", "root.crt"));
        if let Some(root) = &root {
            policy.summary += &format!(", sslrootcert={}", root.value);
        }
        policy.verification = verification(parameters, mode, root.filter(|it| it.value != SYSTEM))?;
        policy.client = client_files(parameters)?;
        Ok(policy)
    }
}

/// The `sslmode` that is in force.
fn mode(parameters: &Parameters<'_>, is_system: bool) -> Result<&'static str, String> {
    // "allow" is missing because it would hardly ever use TLS.
    const MODES: [&str; 6] = ["disable", "prefer", "require", "verify-ca", "verify-full", "no-verify"];
    let requires_ssl = parameters.variable("PGREQUIRESSL").is_some_and(|it| it.value.starts_with('1'));

    match parameters.choice("sslmode", "PGSSLMODE", &MODES)? {
        Some("disable") if is_system => {
            Err("sslrootcert=system (or PGSSLROOTCERT) means sslmode=verify-full; remove it or sslmode=disable"
                .to_owned())
        }
        _ if is_system => Ok("verify-full"),
        // This is node-postgres's name for `require`. Heroku advises it for `PGSSLMODE`.
        Some("no-verify") => Ok("require"),
        Some(mode) => Ok(mode),
        None if requires_ssl => Ok("require"),
        None => Ok("prefer"),
    }
}

/// How the server is verified, if it is. A root file turns verification on in every mode.
fn verification(
    parameters: &Parameters<'_>,
    mode: &str,
    root_file: Option<Setting>,
) -> Result<Option<Verification>, String> {
    if root_file.is_none() && !mode.starts_with("verify-") {
        if parameters.text("sslcrl")?.is_some() || parameters.text("sslcrldir")?.is_some() {
            return Err("sslcrl and sslcrldir count only if the server is verified; add sslrootcert".to_owned());
        }
        return Ok(None);
    }

    let mut list_file = parameters.setting("sslcrl", "PGSSLCRL")?;
    let list_folder = parameters.setting("sslcrldir", "PGSSLCRLDIR")?;
    if root_file.is_some() && list_file.is_none() && list_folder.is_none() {
        list_file = parameters.default_file("sslcrl", "root.crl");
    }
    Ok(Some(Verification { root_file, needs_name: mode == "verify-full", list_file, list_folder }))
}

fn client_files(parameters: &Parameters<'_>) -> Result<Option<ClientFiles>, String> {
    if parameters.choice("sslcertmode", "PGSSLCERTMODE", &["allow", "disable"])? == Some("disable") {
        return Ok(None);
    }

    let certificate = parameters.setting("sslcert", "PGSSLCERT")?;
    let key = parameters.setting("sslkey", "PGSSLKEY")?;
    let are_defaults = certificate.is_none() && key.is_none();
    let certificate = certificate.or_else(|| parameters.default_file("sslcert", "postgresql.crt"));
    let key = key.or_else(|| parameters.default_file("sslkey", "postgresql.key"));

    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(ClientFiles { certificate, key, are_defaults })),
        _ if are_defaults => Ok(None),
        _ => Err("sslcert and sslkey are used together; one of them is missing".to_owned()),
    }
}

fn versions(parameters: &Parameters<'_>) -> Result<Vec<Version>, String> {
    let bound = |key, variable| {
        let Some(setting) = parameters.setting(key, variable)? else { return Ok(None) };
        match setting.value.to_ascii_lowercase().as_str() {
            "tlsv1" | "tlsv1.1" => Ok(Some(Version::Obsolete)),
            "tlsv1.2" => Ok(Some(Version::Tls12)),
            "tlsv1.3" => Ok(Some(Version::Tls13)),
            _ => Err(setting.not_accepted("TLSv1.2 or TLSv1.3")),
        }
    };
    let oldest = bound("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION")?.unwrap_or(Version::Tls12);
    let newest = bound("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION")?.unwrap_or(Version::Tls13);

    let mut versions = vec![Version::Tls12, Version::Tls13];
    versions.retain(|version| (oldest..=newest).contains(version));
    if versions.is_empty() {
        return Err("ssl_min_protocol_version and ssl_max_protocol_version must allow TLSv1.2 or TLSv1.3".to_owned());
    }
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::environment::Environment;

    /// `around` has variables as `NAME=VALUE`, and the names of default files.
    fn policy(query: &str, around: &str) -> Result<Policy, String> {
        let mut environment = Environment::default();
        for word in around.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) => environment.variables.insert(name.to_owned(), value.to_owned()),
                None => environment.default_files.insert(word.to_owned(), format!("~/{word}")),
            };
        }
        Policy::new(&Parameters::parse(query, environment)?)
    }

    fn described(policy: &Policy) -> String {
        let mut words = vec![format!("{:?}", policy.encryption)];
        if let Some(verification) = &policy.verification {
            words.push(if verification.needs_name { "name" } else { "chain" }.to_owned());
            let files = [&verification.root_file, &verification.list_file, &verification.list_folder];
            words.extend(files.into_iter().flatten().map(|it| it.value.clone()));
        }
        words.extend(policy.client.iter().map(|it| it.certificate.value.clone()));
        words.join(" ")
    }

    #[test]
    fn t10_the_url_the_variables_and_the_default_files_make_the_policy_of_libpq() {
        for (query, around, expected) in [
            ("", "", "Preferred"),
            ("", "PGREQUIRESSL=1", "Required"),
            ("", "PGSSLMODE=no-verify", "Required"),
            ("sslmode=require", "PGTARGETSESSIONATTRS=standby", "Required"),
            ("sslmode=", "PGSSLMODE=verify-full", "Required name"),
            ("sslmode=disable", "PGSSLMODE=require root.crt", "Never"),
            ("sslrootcert=system", "root.crt root.crl", "Required name"),
            ("sslmode=require", "PGSSLROOTCERT=system", "Required name"),
            ("sslrootcert=a", "PGSSLROOTCERT=b", "Preferred chain a"),
            ("sslmode=require", "root.crt root.crl", "Required chain ~/root.crt ~/root.crl"),
            ("sslmode=require", "PGSSLCRL=list", "Required"),
            ("sslmode=verify-ca", "root.crl", "Required chain"),
            ("sslmode=verify-full&sslrootcert=a", "PGSSLCRLDIR=lists root.crl", "Required name a lists"),
            ("", "postgresql.crt postgresql.key", "Preferred ~/postgresql.crt"),
            ("sslcert=own", "postgresql.key", "Preferred own"),
            ("sslcertmode=disable", "postgresql.crt postgresql.key", "Preferred"),
        ] {
            assert_eq!(described(&policy(query, around).unwrap()), expected, "{query} with {around}");
        }
    }

    #[test]
    fn t10_a_safer_setting_that_is_not_obeyed_is_refused_by_name() {
        for (query, around, part) in [
            ("sslmode=disable&sslrootcert=system", "", "means sslmode=verify-full"),
            ("sslmode=require&sslcrl=list", "", "add sslrootcert"),
            ("", "PGSSLCERTMODE=require", "PGSSLCERTMODE"),
            ("", "PGGSSENCMODE=require", "PGGSSENCMODE"),
            ("", "PGSSLNEGOTIATION=direct", "PGSSLNEGOTIATION"),
            ("", "PGSSLMAXPROTOCOLVERSION=TLSv1.1", "must allow TLSv1.2"),
        ] {
            let why = policy(query, around).unwrap_err();
            assert!(why.contains(part), "{query} with {around}: {why}");
        }
    }
}
