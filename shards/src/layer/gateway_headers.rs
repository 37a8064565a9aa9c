//! Reads and removes the headers that a gateway adds for the layer, so that the service does not see them.

use http::request::Parts;
use http::{Request, header};
use leasehold_actors::extension::KeyedRequest;
use leasehold_model::InvalidValue;
use leasehold_rpc::middleware::{ADDED, EXPECT, IDEMPOTENCY_KEY, MEMBER, REPEAT};
use leasehold_rpc::request_key::EncodedKey;

/// Marks a request from a gateway. The mark is kept in the request's extensions, so that a nested layer can still find
/// it after the headers are removed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Forwarded {
    /// Whether the request's body is held back until this process answers `100 Continue`.
    pub(super) expects: bool,
}

/// Removes the gateway's headers, and returns the mark if the request came from a gateway (F7, F10).
pub(super) fn take(head: &mut Parts) -> Option<Forwarded> {
    if head.headers.remove(MEMBER).is_some() {
        head.extensions.insert(Forwarded { expects: head.headers.contains_key(header::EXPECT) });
    }
    // Hide an `Expect` that the gateway has added. The HTTP server has seen it already, and still sends `100 Continue`
    // when the body is first read.
    if head.headers.remove(EXPECT).is_some_and(|it| it == ADDED) {
        head.headers.remove(header::EXPECT);
    }
    head.extensions.get().copied()
}

/// Reads the request's `Idempotency-Key`, and whether a gateway repeats the request under it.
pub(super) fn keyed<B>(request: &Request<B>) -> Option<KeyedRequest> {
    let key = request.headers().get(IDEMPOTENCY_KEY)?;
    Some(KeyedRequest {
        key: String::from_utf8_lossy(key.as_bytes()).into_owned(),
        line: format!("{} {}", request.method(), request.uri().path()).into(),
        is_repeat: request.headers().contains_key(REPEAT),
    })
}

/// Returns `key`, unless the gateway has routed the request by a different one (F9). An access check in front of the
/// service may have approved only the gateway's key, so the service must not act on another.
pub(super) fn check_routed_by(key: String, head: &Parts) -> Result<String, InvalidValue> {
    const ACCEPTED: &str = "the key that the service reads; check the gateway's route.key";
    match EncodedKey::in_header(&head.headers).map(EncodedKey::decode).transpose()? {
        Some(other) if other != key => Err(InvalidValue::new("leasehold-key", other, ACCEPTED)),
        Some(_) | None => Ok(key),
    }
}
