//! libpq's service files. `PGSERVICE` names a section, whose parameters stand in for those that the URL lacks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, fs, io};

/// Where Debian's libpq looks for the system's file.
const SYSTEM_FOLDER: &str = "/etc/postgresql-common";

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
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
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
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate();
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

        // The error does not quote the line, which may hold a password.
        let Some((key, value)) = line.split_once('=').filter(|(key, _)| !key.contains(char::is_whitespace)) else {
            return Err(format!("line {} is not NAME=VALUE", index + 1));
        };
        section.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    Ok(Some(section))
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
}
