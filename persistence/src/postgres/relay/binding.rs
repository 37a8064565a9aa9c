//! Channel binding: the login covers a hash of the server's certificate, so it fails if a third party terminates the
//! TLS.

use crate::postgres::trust::Certificate;
use ring::digest::{SHA256, SHA384, SHA512, digest};

/// libpq's `channel_binding`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChannelBinding {
    Disable,
    Prefer,
    Require,
}

/// The object identifiers of RSA signatures begin with 1.2.840.113549.1.1.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
/// Those of ECDSA begin with 1.2.840.10045.4.
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4];

/// The hash for `tls-server-end-point` (RFC 5929). It uses the hash function of the certificate's signature, but at
/// least SHA-256. Returns `None` unless the signature is RSA (PKCS #1) or ECDSA.
pub(super) fn certificate_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let identifier = Certificate::parse(certificate)?.signature_algorithm()?;
    let function = match (identifier.strip_prefix(RSA), identifier.strip_prefix(ECDSA)) {
        // These are signatures with MD5, SHA-1 or SHA-256.
        (Some([4 | 5 | 11]), _) | (_, Some([1] | [3, 2])) => &SHA256,
        (Some([12]), _) | (_, Some([3, 3])) => &SHA384,
        (Some([13]), _) | (_, Some([3, 4])) => &SHA512,
        _ => return None,
    };
    Some(digest(function, certificate).as_ref().to_vec())
}
