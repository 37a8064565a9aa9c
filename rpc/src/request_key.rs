//! Reads a request's key from a header, the path, the query or a cookie.
//!
//! A gateway and the library's middleware must find the same key in a request, so both use this module.
//! `tests/key-vectors.json` has the test cases.

use hyper::Uri;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use leasehold_model::InvalidValue;
use leasehold_model::forwarding::KeySource;
use percent_encoding::percent_decode;
use std::borrow::Cow;
use std::ops::Range;

/// Holds a key in percent-encoded UTF-8.
pub const KEY: HeaderName = HeaderName::from_static("leasehold-key");

/// A key as it appears in a request, before decoding.
#[derive(Debug)]
pub struct EncodedKey<'a> {
    /// Where the key was found. `None` for the header [`KEY`].
    source: Option<&'a KeySource>,
    /// The first value at that source.
    first: &'a [u8],
    /// How many values the source has. More than one is an error.
    count: usize,
}

impl<'a> EncodedKey<'a> {
    /// The key in the header [`KEY`].
    #[must_use]
    pub fn in_header(headers: &'a HeaderMap) -> Option<Self> {
        Self::among(None, headers.get_all(KEY).into_iter().map(HeaderValue::as_bytes))
    }

    /// The key at `source`. An empty value is no key.
    #[must_use]
    pub fn at(source: &'a KeySource, uri: &'a Uri, headers: &'a HeaderMap) -> Option<Self> {
        let value_of = |name: &str, pair: &'a [u8]| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=");
        match source {
            KeySource::Header(name) if KEY == name.as_str() => Self::in_header(headers),
            KeySource::Header(name) => {
                Self::among(Some(source), headers.get_all(name).into_iter().map(HeaderValue::as_bytes))
            }
            KeySource::Query(name) => {
                let pairs = uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
                let named = pairs.filter(|(found, _)| decodes_to(found, name));
                Self::among(Some(source), named.map(|(_, value)| value.as_bytes()))
            }
            KeySource::Cookie(name) => {
                let pairs =
                    headers.get_all(header::COOKIE).into_iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
                // A browser sends one cookie of this name for each matching path, the most specific first.
                Self::among(Some(source), pairs.filter_map(|pair| value_of(name, pair)).take(1).map(unquoted))
            }
            KeySource::Path(_) | KeySource::RestOfPath(_) => {
                let found = in_path(source, uri.path())?;
                Self::among(Some(source), std::iter::once(uri.path()[found].as_bytes()))
            }
        }
    }

    /// The key among all the `values` that a source has. `None` if there are none, or all are empty.
    fn among(source: Option<&'a KeySource>, mut values: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let first = values.next()?;

        // A header that is repeated unchanged counts once, because a proxy may add what its caller has sent already.
        let is_header = matches!(source, None | Some(KeySource::Header(_)));
        let others = values.filter(|value| !is_header || *value != first);

        // Empty values are counted too, so an empty value next to another value is an error. Web frameworks differ in
        // which of the two they would use.
        let mut count = 1;
        let mut has_content = !first.is_empty();
        for value in others {
            count += 1;
            has_content |= !value.is_empty();
        }
        has_content.then_some(Self { source, first, count })
    }

    /// Decodes the key by the rules that web frameworks use for its source. In a query, for example, `+` means a space.
    ///
    /// # Errors
    /// The key is not UTF-8, or is given more than once. A header may be repeated unchanged.
    pub fn decode(self) -> Result<String, InvalidValue> {
        let Self { source, first, count } = self;
        let (field, decoded): (&str, Cow<'_, [u8]>) = match source {
            Some(KeySource::Header(name)) => (name, first.into()),
            Some(KeySource::Query(name)) => {
                let spaced: Vec<_> = first.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
                (name, percent_decode(&spaced).collect())
            }
            Some(KeySource::Cookie(name)) => (name, percent_decode(first).into()),
            Some(_) => ("path", percent_decode(first).into()),
            None => ("leasehold-key", percent_decode(first).into()),
        };

        if count > 1 {
            return Err(InvalidValue::new(field, format!("{count} values"), "one key"));
        }
        let key = String::from_utf8(decoded.into_owned()).ok();
        key.ok_or_else(|| InvalidValue::new(field, String::from_utf8_lossy(first), "a key in percent-encoded UTF-8"))
    }
}

/// Whether `encoded` equals `name`, as it is or after percent-decoding. Web frameworks decode names before they compare
/// them. We must do the same, or we would miss a key that the application sees.
fn decodes_to(encoded: &str, name: &str) -> bool {
    encoded == name || percent_decode(encoded.as_bytes()).eq(name.bytes())
}

fn unquoted(cookie: &[u8]) -> &[u8] {
    cookie.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(cookie)
}

/// The range of bytes in `path` that the pattern `source` takes as the key. `None` if `source` is no path pattern, if
/// it does not match, or if the key is empty.
#[must_use]
pub fn in_path(source: &KeySource, path: &str) -> Option<Range<usize>> {
    let (KeySource::Path(prefix) | KeySource::RestOfPath(prefix)) = source else { return None };

    let mut rest = path.strip_prefix('/')?;
    for wanted in prefix {
        let (segment, after) = rest.split_once('/')?;
        if wanted != "*" && !decodes_to(segment, wanted) {
            return None;
        }
        rest = after;
    }

    let start = path.len() - rest.len();
    let length = match rest.find('/') {
        Some(slash) if matches!(source, KeySource::Path(_)) => slash,
        Some(_) | None => rest.len(),
    };
    (length > 0).then_some(start..start + length)
}
