//! Hides passwords and keys in settings, so that they can be logged or shown in errors.
//!
//! The text is often malformed, since that is why it is shown. So these functions do not parse it as a URL. They look
//! for anything that could be a secret, and hide too much if in doubt.

use std::net::IpAddr;

/// The characters that end the part of a URL that names its server.
const AUTHORITY_ENDS: [char; 3] = ['/', '?', '#'];
/// How the known parameters of a database's URL begin.
const PARAMETERS: [&str; 8] = ["user=", "password=", "host=", "port=", "dbname=", "options=", "passfile=", "ssl"];

/// What is shown for a file name that names no file and does not [look like a path](looks_like_path).
pub const NOT_A_FILE: &str = "*** (hidden: expected a file's path, not its content)";

/// Whether `text` is surely a path, and not a token, a password or a key that was given in place of its file.
#[must_use]
pub fn looks_like_path(text: &str) -> bool {
    const ENDINGS: [&str; 7] = [".pem", ".crt", ".cer", ".key", ".token", ".txt", "pgpass"];
    let plain = text.chars().all(|c| c.is_alphanumeric() || " /._-~%".contains(c)) && !text.contains("-----");
    // A secret in Base64 can have slashes too. Unlike most paths, it also has capitals, and it never has a dot.
    let in_folder = text.contains('/') && (!text.contains(char::is_uppercase) || text.contains("/."));
    plain && (in_folder || ENDINGS.iter().any(|ending| text.ends_with(ending)))
}

/// Where the password begins in a connection string of keywords, such as `host=db password=secret`.
#[must_use]
pub fn keyword_password(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    text.match_indices('=')
        .map(|(at, _)| at + 1)
        .find(|value_start| ends_with_password_keyword(&text[..value_start - 1]))
}

/// Whether `text`, which an `=` follows, ends with a keyword for a password.
fn ends_with_password_keyword(text: &str) -> bool {
    let text = text.trim_end();
    let Some(before) = ["sslpassword", "password", "pwd"].iter().find_map(|word| text.strip_suffix(word)) else {
        return false;
    };

    match before.chars().next_back() {
        // Within a URL, the word belongs to a parameter or to the password itself. `without_url_password` hides those.
        Some('&') => !before.contains('?'),
        Some(':') => !before.contains("://"),
        Some(last) => last.is_whitespace() || ";,='\"".contains(last),
        None => true,
    }
}

/// Replaces each password in `text` by `***`, whether it is before a URL's host or among its parameters.
///
/// A password may contain characters that should have been escaped, so everything up to the last `@` may be part of it.
/// The text after a password keyword, or from the start of a PEM block, is hidden too.
#[must_use]
pub fn without_password(text: &str) -> String {
    let secret_start = keyword_password(text).into_iter().chain(text.find("-----BEGIN")).min();
    match secret_start {
        // A later `@` may end a URL's password that began before `at`, so no part of the text is safe to show.
        Some(at) if text[at..].contains('@') => "***".to_owned(),
        Some(at) => format!("{}***", without_url_password(&text[..at]).trim_end_matches('*')),
        None => without_url_password(text),
    }
}

fn without_url_password(text: &str) -> String {
    let text = without_parameter(text);
    if text.starts_with("sqlite:") || text.starts_with("file:///") {
        return text;
    }

    // The user and password end at the last `@`. A query is left out of that search if it has only known parameters.
    let is_known = |item: &str| PARAMETERS.iter().any(|known| item.starts_with(known)) && !item.contains("://");
    let searched = match text.split_once('?') {
        Some((url, query)) if query.split('&').all(is_known) => url,
        Some(_) | None => text.as_str(),
    };
    let Some(at) = searched.rfind('@') else { return text };
    let (before, rest) = text.split_at(at);

    let Some((scheme, user_info)) = before.split_once("://").filter(|(scheme, _)| !scheme.contains(['@', '/'])) else {
        return format!("***{rest}");
    };
    if is_in_path(user_info) {
        return text;
    }
    match user_info.split_once(':') {
        Some((name, _)) if !name.contains(AUTHORITY_ENDS) => format!("{scheme}://{name}:***{rest}"),
        None if !user_info.contains(AUTHORITY_ENDS) => text,
        Some(_) | None => format!("{scheme}://***{rest}"),
    }
}

/// Hides the secrets among a URL's parameters: passwords, and a file's content that was given in place of its path.
fn without_parameter(text: &str) -> String {
    let Some((url, parameters)) = text.split_once('?') else { return text.to_owned() };

    let mut shown = Vec::new();
    let mut in_password = false;
    for item in parameters.split('&') {
        // What follows a password's unescaped `&` is still the password.
        if in_password && !PARAMETERS.iter().any(|known| item.starts_with(known)) {
            continue;
        }

        let (key, value) = item.split_once('=').unwrap_or_default();
        in_password = key.to_ascii_lowercase().contains("password");
        let misplaced = ["passfile", "sslkey"].contains(&key) && !looks_like_path(value);
        shown.push(if in_password || misplaced { format!("{key}=***") } else { item.to_owned() });
    }
    format!("{url}?{}", shown.join("&"))
}

/// Whether an `@` certainly comes after the server's name, and so cannot be the end of a password. `before` is the text
/// between `://` and that `@`.
///
/// Only `localhost` and IP addresses count as a server here: `db:5432/` could also be a user and the start of a
/// password.
fn is_in_path(before: &str) -> bool {
    let Some((authority, path)) = before.split_once(AUTHORITY_ENDS) else { return false };
    let (user, server) = authority.rsplit_once('@').unwrap_or(("", authority));
    let host = match server.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        Some(_) | None => server,
    };
    let host = host.trim_matches(['[', ']']);

    !user.contains(':') && !path.contains(':') && (host == "localhost" || host.parse::<IpAddr>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_hidden_wherever_it_stands() {
        for (url, shown) in [
            ("postgres://me:secret@db:5432/x", "postgres://me:***@db:5432/x"),
            ("postgres://me:se@cr/et@db/x", "postgres://me:***@db/x"),
            ("postgres://se/cret@db/x", "postgres://***@db/x"),
            ("postgres://me@db/x?sslmode=require&password=secret", "postgres://me@db/x?sslmode=require&password=***"),
            ("postgres:///x?host=/run/pg&user=me", "postgres:///x?host=/run/pg&user=me"),
            ("postgres://me@db/x", "postgres://me@db/x"),
            ("sqlite:a.db", "sqlite:a.db"),
        ] {
            assert_eq!(without_password(url), shown);
        }
    }

    #[test]
    fn whatever_an_at_sign_may_end_is_hidden_also_in_a_text_that_is_wrong() {
        for (text, shown) in [
            ("rediss://:geh?eim42@127.0.0.1:1", "rediss://:***@127.0.0.1:1"),
            ("postgres://u:geh?eim42@h/db", "postgres://u:***@h/db"),
            ("postgres://u:geh?ei=m&4#2@h/db?sslmode=require", "postgres://u:***@h/db?sslmode=require"),
            ("postgres://u:2024?geheim42@h/db", "postgres://u:***@h/db"),
            ("postgres://u@work:geh/eim42@h/db", "postgres://u@work:***@h/db"),
            ("postgres://u@h/db?user=u&password=geh@eim42", "postgres://u@h/db?user=u&password=***"),
            ("redis//:geheim42@h", "***@h"),
            ("redis:/:geheim42@h", "***@h"),
            ("redis:/:geheim42@h,redis://i:1", "***@h,redis://i:1"),
            ("u:geheim42@h", "***@h"),
            ("host=db password=geh@eim42", "***"),
            ("host=db password=geheim42 user=me", "host=db password=***"),
            ("cart=https://u:geheim42@h:1", "cart=https://u:***@h:1"),
            ("cart=https://u:geheim42@h:1,mail=https://v:geheim43@i:2", "cart=https://u:***@i:2"),
            ("cart=http://127.0.0.1:1/x,mail=https://v:geheim43@i:2", "cart=http://127.0.0.1:***@i:2"),
            ("cart=http://a/x,mail=https://v:geheim43@i:2", "cart=http://***@i:2"),
        ] {
            assert_eq!(without_password(text), shown);
        }
    }

    #[test]
    fn what_holds_no_password_stays_readable() {
        for text in [
            "postgres://me@db/x?sslmode=require",
            "postgres://me@db:5432/x?user=me@corp&options=-c%20a",
            "postgres:///x?host=/run/pg&user=me@corp",
            "etcd:http://a:1,https://b:2",
            "redis://host:1/0",
            "redis://host:1/0?protocol=resp3",
            "cart=http://127.0.0.1:9000/in@box,mail=https://mail:80",
            "cart=http://[::1]:9000/in@box",
            "sqlite:/home/me@corp/a.db",
            "file:///home/me@corp/a",
            "s3://bucket/x",
        ] {
            assert_eq!(without_password(text), text);
        }
    }
}
