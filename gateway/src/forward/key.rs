//! Where a request has its key.

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use leasehold_model::InvalidValue;
use leasehold_model::forwarding::KeySource;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use std::borrow::Cow;

pub(super) const KEY: HeaderName = HeaderName::from_static("leasehold-key");
/// What [`KEY`] cannot hold as it is.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');

/// The first source that a request has, and each of its values there.
struct Found<'a> {
    source: Option<&'a KeySource>,
    first: &'a [u8],
    count: usize,
}

fn find<'a>(sources: &'a [KeySource], uri: &'a Uri, headers: &'a HeaderMap) -> Option<Found<'a>> {
    fn found<'a>(source: Option<&'a KeySource>, mut values: impl Iterator<Item = &'a [u8]>) -> Option<Found<'a>> {
        Some(Found { source, first: values.next()?, count: 1 + values.count() })
    }
    let value_of = |name: &str, pair: &'a [u8]| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=");
    let in_source = |source: &'a KeySource| match source {
        KeySource::Header(name) => found(Some(source), headers.get_all(name).into_iter().map(HeaderValue::as_bytes)),
        KeySource::Query(name) => {
            found(Some(source), uri.query()?.split('&').filter_map(|pair| value_of(name, pair.as_bytes())))
        }
        KeySource::Cookie(name) => {
            let pairs = headers.get_all(header::COOKIE).into_iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
            // A browser sends one for each matching path, the most specific first.
            found(Some(source), pairs.filter_map(|pair| value_of(name, pair)).take(1))
        }
        KeySource::Path(prefix) => found(Some(source), in_path(prefix, uri).map(str::as_bytes).into_iter()),
        _ => None,
    };
    found(None, headers.get_all(KEY).into_iter().map(HeaderValue::as_bytes))
        .or_else(|| sources.iter().find_map(in_source))
}

fn in_path<'a>(prefix: &[String], uri: &'a Uri) -> Option<&'a str> {
    let mut segments = uri.path().split('/').skip(1);
    let matches = prefix.iter().all(|wanted| segments.next().is_some_and(|it| it == wanted || wanted == "*"));
    segments.next().filter(|it| matches && !it.is_empty())
}

pub(super) fn is_present(sources: &[KeySource], uri: &Uri, headers: &HeaderMap) -> bool {
    find(sources, uri, headers).is_some()
}

/// The request's key, decoded as a web framework would decode that place.
pub(super) fn read(sources: &[KeySource], uri: &Uri, headers: &HeaderMap) -> Result<Option<String>, InvalidValue> {
    let Some(Found { source, first, count }) = find(sources, uri, headers) else { return Ok(None) };
    let (field, decoded): (&str, Cow<'_, [u8]>) = match source {
        Some(KeySource::Header(name)) => (name, first.into()),
        Some(KeySource::Query(name)) => {
            let spaced: Vec<_> = first.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
            (name, percent_decode(&spaced).collect())
        }
        Some(KeySource::Cookie(name)) => {
            let unquoted = first.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
            (name, percent_decode(unquoted.unwrap_or(first)).into())
        }
        Some(_) => ("path", percent_decode(first).into()),
        None => ("leasehold-key", percent_decode(first).into()),
    };
    if count > 1 {
        return Err(InvalidValue::new(field, format!("{count} values"), "one key"));
    }
    let key = String::from_utf8(decoded.into_owned()).ok().filter(|key| !key.is_empty());
    key.map(Some)
        .ok_or_else(|| InvalidValue::new(field, String::from_utf8_lossy(first), "a key in percent-encoded UTF-8"))
}

/// The path with `{key}` in place of the key. Whoever knows a key that was made at random may have access by it.
pub(super) fn path_without_key(sources: &[KeySource], uri: &Uri, headers: &HeaderMap) -> String {
    let key = read(sources, uri, headers).ok().flatten();
    let is_key = |segment: &str| {
        key.as_ref().is_some_and(|key| percent_decode(segment.as_bytes()).eq(key.bytes()))
            || sources.iter().any(|it| matches!(it, KeySource::Path(prefix) if in_path(prefix, uri) == Some(segment)))
    };
    Vec::from_iter(uri.path().split('/').map(|segment| if is_key(segment) { "{key}" } else { segment })).join("/")
}

/// The value of [`KEY`] for `key`.
pub(super) fn encoded(key: &str) -> HeaderValue {
    utf8_percent_encode(key, ENCODED).to_string().try_into().expect("it is visible ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::Request;

    #[test]
    fn a_key_is_read_from_a_header_a_path_a_query_or_a_cookie() {
        let sources =
            ["header:X-Tenant", "path:/v1/*/rooms/{key}", "query:room", "cookie:sid"].map(|it| it.parse().unwrap());
        let key = |uri: &str, header: (&str, &str)| {
            let request = Request::get(uri).header(header.0, header.1).body(()).unwrap();
            read(&sources, request.uri(), request.headers()).unwrap_or_else(|it| Some(format!("bad {}", it.field)))
        };
        let none = ("accept", "*/*");
        for (uri, header, expected) in [
            ("/?room=a", ("leasehold-key", "caf%C3%A9"), Some("café")),
            ("/?room=a", ("x-tenant", "50%25"), Some("50%25")),
            ("/v1/eu/rooms/a%2Fb+c/messages?room=x", none, Some("a/b+c")),
            ("/v1/eu/rooms/", none, None),
            ("/v1/eu/roomsx/a", none, None),
            ("/?bedroom=x&room=a+b%26c", none, Some("a b&c")),
            ("/?room=a&room=b", none, Some("bad room")),
            ("/?room=", none, Some("bad room")),
            ("/v1/eu/rooms/%FF", none, Some("bad path")),
            ("/", ("cookie", "xsid=1; sid=\"a%20b\"; sid=c"), Some("a b")),
        ] {
            assert_eq!(key(uri, header).as_deref(), expected, "{uri} {header:?}");
        }
    }
}
