//! Secrets never reach a log.

use std::net::IpAddr;

/// What ends the part of a URL that names its server.
const ENDS: [char; 3] = ['/', '?', '#'];
/// What the parameters of a database's URL begin with.
const PARAMETERS: [&str; 8] = ["user=", "password=", "host=", "port=", "dbname=", "options=", "passfile=", "ssl"];

/// What is shown for a file name that names no file and does not [look like a path](looks_like_path).
pub const NOT_A_FILE: &str = "*** (hidden: expected a file's path, not its content)";

/// Whether `text` is surely a path, and not a token, a password or a key that was given in place of its file.
#[must_use]
pub fn looks_like_path(text: &str) -> bool {
    const ENDINGS: [&str; 7] = [".pem", ".crt", ".cer", ".key", ".token", ".txt", "pgpass"];
    let plain = text.chars().all(|c| c.is_alphanumeric() || " /._-~%".contains(c)) && !text.contains("-----");
    // Base64 has slashes too, but also capitals, and no dots.
    let in_folder = text.contains('/') && (!text.contains(char::is_uppercase) || text.contains("/."));
    plain && (in_folder || ENDINGS.iter().any(|ending| text.ends_with(ending)))
}

/// Where the password begins in a connection string of keywords, such as `host=db password=secret`.
#[must_use]
pub fn keyword_password(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    text.match_indices('=').map(|(at, _)| at + 1).find(|value| {
        let key = text[..value - 1].trim_end();
        let before = ["sslpassword", "password", "pwd"].iter().find_map(|word| key.strip_suffix(word));
        before.is_some_and(|before| match before.chars().next_back() {
            Some('&') => !before.contains('?'),
            Some(':') => !before.contains("://"),
            Some(last) => last.is_whitespace() || ";,='\"".contains(last),
            None => true,
        })
    })
}

/// A text with URLs as it may be shown: a password, whether it stands before the host or among the parameters, is `***`.
///
/// The text may be wrong, and a password may hold what should have been escaped: whatever the last `@` may end is hidden. So is
/// everything from a keyword's password or from PEM on.
#[must_use]
pub fn without_password(text: &str) -> String {
    match keyword_password(text).into_iter().chain(text.find("-----BEGIN")).min() {
        // The `@` may end a URL's password that began earlier.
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
    let known = |item: &str| PARAMETERS.iter().any(|known| item.starts_with(known)) && !item.contains("://");
    let query = text.split_once('?').filter(|(_, query)| query.split('&').all(known));
    let (before, place) = match query.map_or(text.as_str(), |(url, _)| url).rfind('@') {
        Some(at) => text.split_at(at),
        None => return text,
    };
    let Some((scheme, user)) = before.split_once("://").filter(|(scheme, _)| !scheme.contains(['@', '/'])) else {
        return format!("***{place}");
    };
    match user.split_once(':') {
        _ if is_in_path(user) => text,
        Some((name, _)) if !name.contains(ENDS) => format!("{scheme}://{name}:***{place}"),
        None if !user.contains(ENDS) => text,
        Some(_) | None => format!("{scheme}://***{place}"),
    }
}

fn without_parameter(text: &str) -> String {
    let Some((url, parameters)) = text.split_once('?') else { return text.to_owned() };
    let (mut shown, mut in_password) = (Vec::new(), false);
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

/// Whether `before`, which an `@` follows, surely has the server in it already. `db:5432/` may begin a password, an IP address does not.
fn is_in_path(before: &str) -> bool {
    let Some((server, path)) = before.split_once(ENDS) else { return false };
    let (name, place) = server.rsplit_once('@').unwrap_or(("", server));
    let port = place.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = port.map_or(place, |(host, _)| host).trim_matches(['[', ']']);
    !name.contains(':') && !path.contains(':') && (host == "localhost" || host.parse::<IpAddr>().is_ok())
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
