//! Finds the key of a request, which decides its owner.
//!
//! The key is in one of the *sources* that `route.key` lists: a header, the path, the query or a cookie. Without that
//! setting, it is in the header `Leasehold-Key`. The gateway copies it to that header, so that later hops need not search.

use axum::http::{HeaderMap, Uri};
use leasehold_model::InvalidValue;
use leasehold_model::forwarding::{KeySource, Settings};
pub(super) use leasehold_rpc::request_key::KEY;
use leasehold_rpc::request_key::{EncodedKey, in_path};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

/// The characters that must be percent-encoded in [`KEY`].
const ENCODED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');

/// The places in which the key of one request is looked for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sources<'a> {
    /// Only the header [`KEY`].
    Header,
    /// Only these, in order.
    Listed(&'a [KeySource]),
}

impl<'a> Sources<'a> {
    /// For a caller's request, whose key is where the operator's settings say.
    pub(super) fn of(settings: &'a Settings) -> Self {
        if settings.keys.is_empty() && !settings.distrusts_key_header {
            Self::Header
        } else {
            Self::Listed(&settings.keys)
        }
    }

    const fn listed(self) -> &'a [KeySource] {
        match self {
            Self::Header => &[],
            Self::Listed(listed) => listed,
        }
    }

    /// Tries the sources in order, and returns the first key that it finds.
    fn find(self, uri: &'a Uri, headers: &'a HeaderMap) -> Option<EncodedKey<'a>> {
        match self {
            Self::Header => EncodedKey::in_header(headers),
            Self::Listed(listed) => listed.iter().find_map(|source| EncodedKey::at(source, uri, headers)),
        }
    }

    pub(super) fn is_present(self, uri: &Uri, headers: &HeaderMap) -> bool {
        self.find(uri, headers).is_some()
    }

    /// Whether the request has the header [`KEY`], and that header is one of the sources.
    pub(super) fn is_in_header(self, headers: &HeaderMap) -> bool {
        let is_header = |source: &KeySource| matches!(source, KeySource::Header(name) if KEY == name.as_str());
        let is_source = matches!(self, Self::Header) || self.listed().iter().any(is_header);
        is_source && EncodedKey::in_header(headers).is_some()
    }

    /// The request's key. It is decoded as a web framework would decode the part of the request that holds it.
    pub(super) fn read(self, uri: &Uri, headers: &HeaderMap) -> Result<Option<String>, InvalidValue> {
        self.find(uri, headers).map(EncodedKey::decode).transpose()
    }

    /// The error for a request that needs a key and has none.
    pub(super) fn absent(self) -> InvalidValue {
        match self {
            Self::Header => InvalidValue::new("leasehold-key", "absent", "a key in percent-encoded UTF-8"),
            Self::Listed(_) => InvalidValue::new("key", "absent", "a key in a place that route.key lists"),
        }
    }

    /// The path for a log, with `{key}` in place of the key. The key is hidden because it may be a secret: knowing a
    /// random key can be enough to get access.
    pub(super) fn path_without_key(self, uri: &Uri, headers: &HeaderMap) -> String {
        let path = uri.path();
        let by_patterns = Vec::from_iter(self.listed().iter().filter_map(|source| in_path(source, path)));
        // A key from a header, a query or a cookie may appear in the path too.
        let key = self.read(uri, headers).ok().flatten();
        let is_key = |segment: &str| key.as_ref().is_some_and(|key| percent_decode(segment.as_bytes()).eq(key.bytes()));

        let mut shown = Vec::new();
        let mut start = 0;
        for segment in path.split('/') {
            let end = start + segment.len();
            let key_at =
                by_patterns.iter().filter(|found| found.start <= start && end <= found.end).map(|it| it.start).min();
            match key_at {
                // A later segment of a key that takes the rest of the path.
                Some(at) if at < start => {}
                Some(_) => shown.push("{key}"),
                None if is_key(segment) => shown.push("{key}"),
                None => shown.push(segment),
            }
            start = end + 1;
        }
        shown.join("/")
    }
}

/// Makes [`KEY`] hold `key` and nothing else. The service and the next gateway find it there,
/// wherever the caller had it.
pub(super) fn write(headers: &mut HeaderMap, key: Option<&str>) {
    let Some(key) = key else {
        headers.remove(KEY);
        return;
    };

    // If the caller has sent this key in the header, its own encoding is kept.
    let given = headers.get(KEY).filter(|given| percent_decode(given.as_bytes()).eq(key.bytes())).cloned();
    let encoded = || utf8_percent_encode(key, ENCODED).to_string().try_into().expect("it is visible ASCII");
    headers.insert(KEY, given.unwrap_or_else(encoded));
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{HeaderName, Request};

    #[test]
    fn the_gateway_finds_the_key_of_each_shared_vector_and_passes_it_on() {
        let file: serde_json::Value = serde_json::from_str(include_str!("../../../tests/key-vectors.json")).unwrap();
        for vector in file["vectors"].as_array().unwrap() {
            let mut request = Request::get(vector["target"].as_str().unwrap_or("/"));
            for field in vector["headers"].as_array().into_iter().flatten() {
                request = request.header(field[0].as_str().unwrap(), field[1].as_str().unwrap().as_bytes());
            }
            let (mut head, ()) = request.body(()).unwrap().into_parts();
            let listed = [vector["source"].as_str().unwrap().parse().unwrap()];
            match Sources::Listed(&listed).read(&head.uri, &head.headers) {
                Ok(key) => {
                    assert_eq!(Some(&serde_json::json!(key)), vector.get("key"), "{vector}");
                    write(&mut head.headers, key.as_deref());
                    assert_eq!(Sources::Header.read(&head.uri, &head.headers).unwrap(), key, "{vector}");
                }
                Err(invalid) => assert_eq!(Some(&*invalid.field), vector["invalid"].as_str(), "{vector}"),
            }
        }
    }

    #[test]
    fn a_logged_path_shows_no_part_of_a_key() {
        let listed = ["query:room", "path:/rooms/{key}", "path:/streams/{*key}"].map(|it| it.parse().unwrap());
        for (target, shown) in [
            ("/rooms/a/say", "/rooms/{key}/say"),
            ("/rooms/a/b?room=b", "/rooms/{key}/{key}"),
            ("/streams/team/7//events/", "/streams/{key}"),
            ("/streams/", "/streams/"),
            ("/login", "/login"),
        ] {
            let sources = Sources::Listed(&listed);
            assert_eq!(sources.path_without_key(&target.parse().unwrap(), &HeaderMap::new()), shown);
        }
    }

    #[test]
    fn f9_a_key_header_that_is_repeated_unchanged_is_one_key() {
        let listed = ["header:Leasehold-Key", "header:X-Tenant"].map(|it| it.parse().unwrap());
        for name in ["leasehold-key", "x-tenant"] {
            let key = |values: &[&str]| {
                let headers = values.iter().map(|it| (HeaderName::from_static(name), it.parse().unwrap())).collect();
                Sources::Listed(&listed).read(&Uri::default(), &headers)
            };
            assert_eq!(key(&["a", "a", "a"]).unwrap().as_deref(), Some("a"));
            assert!(key(&["a", "a", "b"]).is_err() && key(&["a", "", "a"]).is_err());
        }
    }

    #[test]
    fn a_key_is_read_from_a_header_a_path_a_query_or_a_cookie() {
        let sources =
            ["header:X-Tenant", "path:/v1/*/rooms/{key}", "query:room", "cookie:sid"].map(|it| it.parse().unwrap());
        let key = |uri: &str, header: (&str, &str)| {
            let request = Request::get(uri).header(header.0, header.1).body(()).unwrap();
            Sources::Listed(&sources)
                .read(request.uri(), request.headers())
                .unwrap_or_else(|it| Some(format!("bad {}", it.field)))
        };
        let none = ("accept", "*/*");
        for (uri, header, expected) in [
            ("/?room=a", ("leasehold-key", "caf%C3%A9"), Some("a")),
            ("/?room=a", ("x-tenant", "50%25"), Some("50%25")),
            ("/v1/eu/rooms/a%2Fb+c/messages?room=x", none, Some("a/b+c")),
            ("/v1/eu/rooms/", none, None),
            ("/v1/eu/roomsx/a", none, None),
            ("/?bedroom=x&room=a+b%26c", none, Some("a b&c")),
            ("/?room=a&room=b", none, Some("bad room")),
            ("/?room=&room=b", none, Some("bad room")),
            ("/v1/eu/rooms/%FF", none, Some("bad path")),
            ("/", ("cookie", "xsid=1; sid=\"a%20b\"; sid=c"), Some("a b")),
        ] {
            assert_eq!(key(uri, header).as_deref(), expected, "{uri} {header:?}");
        }
    }
}
