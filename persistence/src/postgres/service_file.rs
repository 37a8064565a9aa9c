//! libpq's service files. `PGSERVICE` names a section, whose parameters stand in for those that the URL lacks.

use super::relay::socket_folder;
use sqlx::postgres::PgConnectOptions;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Where Debian's libpq looks for the system's file.
const SYSTEM_FOLDER: &str = "/etc/postgresql-common";

/// The names that libpq 18 takes in a section. It refuses any other, which may be a misspelt request for TLS.
const NAMES: &str = "host hostaddr port dbname user password passfile options application_name \
    fallback_application_name client_encoding connect_timeout keepalives keepalives_idle keepalives_interval \
    keepalives_count tcp_user_timeout replication target_session_attrs load_balance_hosts min_protocol_version \
    max_protocol_version sslmode sslnegotiation sslcompression sslcert sslkey sslcertmode sslpassword sslrootcert sslcrl \
    sslcrldir sslsni sslkeylogfile ssl_min_protocol_version ssl_max_protocol_version channel_binding require_auth \
    requirepeer gssencmode gsslib gssdelegation krbsrvname scram_client_key scram_server_key oauth_issuer \
    oauth_client_id oauth_client_secret oauth_scope";

pub(super) type Section = BTreeMap<String, String>;

/// The section that `PGSERVICE` names: from the user's file, or else from the system's. Empty without that variable.
pub(super) fn read(variables: &BTreeMap<String, String>) -> Result<Section, String> {
    let Some(service) = variables.get("PGSERVICE").filter(|name| !name.is_empty()) else { return Ok(Section::new()) };

    let mut files = Vec::new();
    match variables.get("PGSERVICEFILE") {
        Some(file) => files.push(PathBuf::from(file)),
        None => files.extend(env::home_dir().map(|home| home.join(".pg_service.conf"))),
    }
    let system_folder = variables.get("PGSYSCONFDIR").map_or(SYSTEM_FOLDER, String::as_str);
    files.push(PathBuf::from(system_folder).join("pg_service.conf"));

    for file in files {
        let in_file = |why: String| format!("PGSERVICE: the file {}: {why}", file.display());
        let text = match fs::read(&file) {
            Ok(bytes) => encoding_rs::UTF_8.decode(&bytes).0.into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(in_file(error.to_string())),
        };
        if let Some(section) = find_section(&text, service).map_err(in_file)? {
            return Ok(section);
        }
    }
    Err(format!("PGSERVICE: no service file has the section [{service}]; set PGSERVICEFILE, or unset PGSERVICE"))
}

/// As in libpq, the first section of a name counts, and in it the first value of a parameter.
fn find_section(text: &str, service: &str) -> Result<Option<Section>, String> {
    let heading = format!("[{service}]");
    let mut lines = text.lines().map(str::trim).enumerate();
    if !lines.any(|(_, line)| line.starts_with(&heading)) {
        return Ok(None);
    }

    let mut section = Section::new();
    for (index, line) in lines {
        if line.starts_with('[') {
            break;
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        // The errors do not quote the line, which may hold a password.
        let number = index + 1;
        let Some((key, value)) = line.split_once('=').filter(|(key, _)| !key.contains(char::is_whitespace)) else {
            return Err(format!("line {number} is not NAME=VALUE"));
        };
        if !NAMES.split(' ').any(|known| known == key) {
            return Err(format!("line {number} has an unknown name; use libpq's, in lower case, such as sslmode"));
        }
        section.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    Ok(Some(section))
}

/// Whether `section` names a host, a port or a user, and it is not that of `connect`.
pub(super) fn names_another_login(section: &Section, connect: &PgConnectOptions) -> bool {
    let host = socket_folder(connect).and_then(Path::to_str).unwrap_or_else(|| connect.get_host());
    let host = host.trim_matches(['[', ']']);
    let port = connect.get_port().to_string();
    let host_key = if section.contains_key("host") { "host" } else { "hostaddr" };

    let differs = |key: &str, ours: &str| section.get(key).is_some_and(|list| !list.split(',').any(|it| it == ours));
    differs(host_key, host) || differs("port", &port) || differs("user", connect.get_username())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_section_is_read_and_its_first_value_counts() {
        let text = "[shop2]\r\nsslmode=disable\r\n[shop]\r\n# strict\r\n\r\nsslmode=require\r\nsslmode=disable\r\n[b]\r\nuser=b";

        let section = find_section(text, "shop").unwrap().unwrap();

        assert_eq!(section, Section::from([("sslmode".to_owned(), "require".to_owned())]));
        assert_eq!(find_section(text, "sho"), Ok(None));
    }

    #[test]
    fn a_line_that_libpq_would_refuse_is_refused_by_its_number() {
        assert_eq!(find_section("[shop]\nsslmode = require", "shop"), Err("line 2 is not NAME=VALUE".to_owned()));
    }

    #[test]
    fn t10_an_unknown_name_is_refused_in_the_named_section_only_and_is_not_quoted() {
        for name in ["SSLMODE", "ssl_mode", "requiressl", "service", "hunter2", ""] {
            let text = format!("[shop]\nhost=db\n{name}=require\n[other]\nfallback_application_name=a");

            let why = find_section(&text, "shop").unwrap_err();

            assert!(why.starts_with("line 3 has an unknown name") && !why.contains("hunter2"), "{name}: {why}");
            assert!(find_section(&text, "other").unwrap().is_some());
        }
    }
}
