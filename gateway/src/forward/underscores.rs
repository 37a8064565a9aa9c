//! Keeps a caller from posing as a proxy by a header name with underscores.
//!
//! WSGI, CGI and their relatives read `X_Auth_User` and `X-Auth-User` as the same header. But a proxy that sets or
//! removes one spelling lets the other pass. So a caller could forge the proxy's header by spelling it with
//! underscores.
//!
//! The *dashed form* of a name has a dash for each underscore.

use super::head::is_forwarding_header;
use axum::http::{HeaderMap, HeaderName};
use leasehold_model::InvalidValue;
use leasehold_model::forwarding::{KeySource, Settings};
use std::collections::BTreeMap;

/// The names of all our own headers begin with this.
const OWN_PREFIX: &str = "leasehold-";

/// The standard headers that clients' libraries add by themselves. A script that sets `user_agent` sends both spellings
/// without knowing it. The one with dashes is the real header, whether a library or a proxy has set it.
const ADDED_BY_CLIENTS: [&str; 19] = [
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "content-encoding",
    "content-language",
    "content-length",
    "content-type",
    "if-modified-since",
    "if-none-match",
    "keep-alive",
    "proxy-connection",
    "sec-fetch-mode",
    "sec-websocket-extensions",
    "sec-websocket-key",
    "sec-websocket-protocol",
    "sec-websocket-version",
    "transfer-encoding",
    "user-agent",
];

/// Removes the headers with underscores in their names that the service must not get.
///
/// # Errors
/// Two of the remaining names have the same dashed form and different values, and that form is not one of
/// [`ADDED_BY_CLIENTS`]. Nobody can tell which is the proxy's.
pub(super) fn screen(headers: &mut HeaderMap, settings: &Settings) -> Result<(), InvalidValue> {
    let with_underscores = Vec::from_iter(headers.keys().filter(|name| name.as_str().contains('_')).cloned());
    // For each dashed form, the first name that was kept.
    let mut kept = BTreeMap::<String, HeaderName>::new();

    for name in with_underscores {
        let dashed = name.as_str().replace('_', "-");
        let is_reserved = is_forwarding_header(&dashed) || dashed.starts_with(OWN_PREFIX);
        if (is_reserved || settings.drops_underscores) && !holds_key(settings, &name) {
            headers.remove(name);
            continue;
        }

        if ADDED_BY_CLIENTS.contains(&dashed.as_str()) && differs(headers, &name, &dashed) {
            if !holds_key(settings, &name) {
                headers.remove(name);
            }
            continue;
        }

        check_agreement(headers, &name, &dashed)?;
        let first = kept.entry(dashed).or_insert_with(|| name.clone());
        check_agreement(headers, &name, first.as_str())?;
    }
    Ok(())
}

fn holds_key(settings: &Settings, name: &HeaderName) -> bool {
    settings.keys.iter().any(|source| matches!(source, KeySource::Header(listed) if name == listed.as_str()))
}

/// Whether the header `other` exists, and has other values than `name`.
fn differs(headers: &HeaderMap, name: &HeaderName, other: &str) -> bool {
    headers.contains_key(other) && headers.get_all(name) != headers.get_all(other)
}

/// Fails if the header `other` differs from `name`. The error leaves the values out, because they may be secrets.
fn check_agreement(headers: &HeaderMap, name: &HeaderName, other: &str) -> Result<(), InvalidValue> {
    if !differs(headers, name, other) {
        return Ok(());
    }
    let accepted = "one spelling of this name, or the same value in each";
    Err(InvalidValue::new(name.as_str(), format!("another value than in {other}"), accepted))
}
