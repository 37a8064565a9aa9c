//! Channel binding: the login covers a hash of the server's certificate, so it fails if a third party terminates the
//! TLS.

use ring::digest::{SHA256, SHA384, SHA512, digest};

/// libpq's `channel_binding`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChannelBinding {
    Disable,
    Prefer,
    Require,
}

/// The hash for `tls-server-end-point` (RFC 5929). It uses the hash function of the certificate's signature, but at
/// least SHA-256. Returns `None` unless the signature is RSA (PKCS #1) or ECDSA.
pub(super) fn certificate_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let function = match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        // RSA with MD5 or SHA-1, and ECDSA with SHA-1.
        "1.2.840.113549.1.1.4" | "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => &SHA256,
        // RSA and ECDSA with each of these functions.
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" => &SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &SHA512,
        _ => return None,
    };
    Some(digest(function, certificate).as_ref().to_vec())
}
