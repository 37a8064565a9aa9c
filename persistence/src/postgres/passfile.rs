//! Reads libpq's passfile. Each line is `host:port:database:user:password`. A `*` in one of the first four fields
//! matches anything. Within a field, `\:` is a colon and `\\` is a backslash.
//!
//! The driver could read it too, but logs any line that it cannot parse, with the password in it.

use leasehold_credentials::{Error, File};
use sqlx::postgres::PgConnectOptions;
use std::path::Path;

/// The password of the first line that fits, if one does.
///
/// # Errors
/// If the file cannot be used. The error gives the reason, and never quotes the file's content.
pub(super) fn password(file: &File, connect: &PgConnectOptions) -> Result<Option<String>, Error> {
    let content = file.read()?;
    // Unlike libpq, this accepts a file that the group may read, because Kubernetes mounts secrets with that mode.
    if let Some(mode) = file.mode().filter(|mode| mode & 0o027 != 0) {
        return Err(file.error(format_args!("is open to others (mode {mode:o}): chmod 600, or 640 for its group")));
    }
    find(&content.text, connect).map_err(|why| file.error(format_args!("cannot be used: {why}")))
}

fn find(text: &str, connect: &PgConnectOptions) -> Result<Option<String>, String> {
    let port = connect.get_port().to_string();
    let host = connect.get_socket().and_then(|folder| folder.to_str()).unwrap_or_else(|| connect.get_host());
    // A line names a socket by its folder, or as localhost.
    let is_socket =
        |field: &str| host.starts_with('/') && (field == "localhost" || Path::new(field) == Path::new(host));
    let user = connect.get_username();
    let wanted = [host, &port, connect.get_database().unwrap_or(user), user];

    let mut first_malformed = None;
    for (number, line) in (1..).zip(text.lines()) {
        let [place @ .., password] = &fields(line.trim_end_matches('\r'))[..] else { continue };
        if line.trim().is_empty() || line.trim().starts_with('#') {
            continue;
        }
        if place.len() != wanted.len() {
            first_malformed.get_or_insert(number);
            continue;
        }
        let fits = |at: usize| place[at] == "*" || place[at] == wanted[at];
        if (fits(0) || is_socket(&place[0])) && (1..wanted.len()).all(fits) {
            return Ok(Some(password.clone()));
        }
    }

    // A malformed line is skipped, as in libpq. But if no line fits, it may be the one that was meant, so report it.
    match first_malformed {
        Some(number) => Err(format!("line {number} is not host:port:database:user:password")),
        None => Ok(None),
    }
}

/// Splits a line into at most five fields, so that a colon in the password need not be escaped.
fn fields(line: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        let is_in_password = fields.len() == 5;
        match character {
            ':' if !is_in_password => fields.push(String::new()),
            '\\' => fields.last_mut().expect("one at least").push(characters.next().unwrap_or('\\')),
            other => fields.last_mut().expect("one at least").push(other),
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn connect() -> PgConnectOptions {
        PgConnectOptions::new_without_pgpass().host("db").port(5432).username("me").database("x")
    }

    #[test]
    fn the_first_line_that_fits_has_the_password() {
        for (text, password) in [
            ("db:5432:x:me:secret", Some("secret")),
            ("# mine\n\ndb:1:x:me:no\n*:*:*:me:yes\ndb:5432:x:me:late", Some("yes")),
            (r"d\b:5432:x:me:a\:b:c\\d", Some(r"a:b:c\d")),
            ("db:5432:x:you:no\nelse:5432:x:me:no", None),
            ("", None),
        ] {
            assert_eq!(find(text, &connect()).unwrap().as_deref(), password, "{text}");
        }
    }

    #[test]
    fn lines_that_psql_skips_are_skipped_and_line_ends_are_read_as_by_psql() {
        for text in
            [" \n  # mine\n[staging]\nold:5432:x\ndb:5432:x:me:a\\", "db:5432:x:me:a\\\\\r", "*:*:*:*:a\\\r\r\n"]
        {
            assert_eq!(find(text, &connect()), Ok(Some("a\\".to_owned())), "{text:?}");
        }
    }

    #[test]
    fn a_line_names_a_socket_by_its_folder_or_as_localhost() {
        // PGHOST reaches the driver as a host.
        for socket in [connect().socket("/run/pg"), connect().host("/run/pg")] {
            for (host, fits) in [("/run/pg", true), ("localhost", true), ("/run/other", false), ("db", false)] {
                assert_eq!(find(&format!("{host}:5432:x:me:secret"), &socket).unwrap().is_some(), fits, "{host}");
            }
        }
    }

    #[test]
    fn a_passfile_that_cannot_be_used_is_refused_without_showing_any_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("passfile");
        std::fs::write(&path, "hunter2\n").unwrap();
        for (mode, part) in [(0o644, "chmod 600"), (0o600, "line 1 is not host:port:database:user:password")] {
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            let told = password(&File::new("passfile", &path), &connect()).unwrap_err().why;
            assert!(told.contains(part) && !told.contains("hunter2"), "{told}");
        }
    }
}
