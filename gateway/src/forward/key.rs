//! Where a request has its key.

use axum::http::{HeaderMap, HeaderValue, Uri};
use leasehold_model::InvalidValue;
use leasehold_model::forwarding::KeySource;
pub(super) use leasehold_rpc::request_key::KEY;
use leasehold_rpc::request_key::{EncodedKey, in_path};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

/// What [`KEY`] cannot hold as it is.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');

/// The key at the first source that a request has.
fn find<'a>(sources: &'a [KeySource], uri: &'a Uri, headers: &'a HeaderMap) -> Option<EncodedKey<'a>> {
    EncodedKey::in_header(headers).or_else(|| sources.iter().find_map(|source| EncodedKey::at(source, uri, headers)))
}

pub(super) fn is_present(sources: &[KeySource], uri: &Uri, headers: &HeaderMap) -> bool {
    find(sources, uri, headers).is_some()
}

/// The request's key, decoded as a web framework would decode that place.
pub(super) fn read(sources: &[KeySource], uri: &Uri, headers: &HeaderMap) -> Result<Option<String>, InvalidValue> {
    find(sources, uri, headers).map(EncodedKey::decode).transpose()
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
