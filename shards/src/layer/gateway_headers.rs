//! What a gateway's headers tell the layer. The service does not see them.

use http::header;
use http::request::Parts;
use leasehold_model::InvalidValue;
use leasehold_rpc::middleware::{ADDED, EXPECT, MEMBER};
use leasehold_rpc::request_key::EncodedKey;

/// Marks a request from a gateway. It stays in the extensions, for a nested layer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Forwarded {
    /// Whether its body waits for `100 Continue`.
    pub(super) expects: bool,
}

/// Removes the gateway's headers (F7, F10). The server has noted `Expect`, and answers it when the body is first read.
pub(super) fn take(head: &mut Parts) -> Option<Forwarded> {
    if head.headers.remove(MEMBER).is_some() {
        head.extensions.insert(Forwarded { expects: head.headers.contains_key(header::EXPECT) });
    }
    if head.headers.remove(EXPECT).is_some_and(|it| it == ADDED) {
        head.headers.remove(header::EXPECT);
    }
    head.extensions.get().copied()
}

/// F9: the service must not get a request with two keys, of which a check may have seen the other.
pub(super) fn check_routed_by(key: String, head: &Parts) -> Result<String, InvalidValue> {
    const ACCEPTED: &str = "the key that the service reads; check the gateway's route.key and route.trust_key_header";
    match EncodedKey::in_header(&head.headers).map(EncodedKey::decode).transpose()? {
        Some(other) if other != key => Err(InvalidValue::new("leasehold-key", other, ACCEPTED)),
        Some(_) | None => Ok(key),
    }
}
