//! The credential by which gateways recognize each other.
//!
//! Each gateway process makes up a random secret, and its hash is published in the routing table with its membership.
//! The gateway shows the secret with each request that it relays.

use leasehold_model::LeaseKeyHash;
use leasehold_model::membership::{Members, Secret, SecretHash};
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;
use tonic::codegen::http::{HeaderMap, HeaderValue};

pub(super) const HEADER: &str = "leasehold-peer";

/// The peer credential of one gateway process. `Debug` does not show it.
#[derive(Debug, Clone)]
pub struct PeerCredential(HeaderValue);

impl PeerCredential {
    /// A credential made of random bytes.
    #[must_use]
    pub fn new(secret: &Secret) -> Self {
        let mut value = HeaderValue::try_from(super::hex(&secret.0)).expect("hexadecimal digits");
        value.set_sensitive(true);
        Self(value)
    }

    /// The hash that is published with the gateway's membership.
    #[must_use]
    pub fn hash(&self) -> SecretHash {
        hash(self.0.as_bytes())
    }

    /// Adds the credential to a request for another gateway.
    pub fn present(&self, headers: &mut HeaderMap) {
        headers.insert(HEADER, self.0.clone());
    }
}

/// Whether a request shows the credential of one of the gateways in `members`.
#[must_use]
pub fn is_from_peer(headers: &HeaderMap, members: &Members) -> bool {
    let Some(shown) = headers.get(HEADER).map(|value| hash(value.as_bytes())) else { return false };
    members.gateways.iter().any(|(_, gateway)| same(&gateway.peer_hash, &shown))
}

/// SHA-256 of a secret.
#[must_use]
pub fn hash(secret: &[u8]) -> SecretHash {
    LeaseKeyHash(digest(&SHA256, secret).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Compares two hashes in constant time.
#[must_use]
pub fn same(ours: &SecretHash, theirs: &SecretHash) -> bool {
    ours.0.ct_eq(&theirs.0).into()
}
