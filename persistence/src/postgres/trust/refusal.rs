//! Why a server's certificate is refused, and what to do about it.

use leasehold_credentials::{Fault, explain_refusal, tls_error};
use rustls::{AlertDescription, CertificateError, OtherError};
use std::sync::Arc;

const ROOT_KEY: &str = "sslrootcert";

/// Why a certificate is refused. Each message continues the words "the certificate". A `String` is a certificate's
/// label.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("{}", .0.explain(ROOT_KEY))]
    Fault(Fault),
    #[error("depends on the authority {}, whose certificate {}", .0, .1.explain(ROOT_KEY))]
    Authority(String, Fault),
    #[error(
        "is signed by {0}, which may not sign it; issue that one with CA:TRUE, keyCertSign and a sufficient pathlen"
    )]
    NoAuthority(String),
    #[error(
        "leads to {0}, which is an intermediate authority; that is enough only in sslrootcert and without revocation \
         lists, so add the root authority's certificate to sslrootcert"
    )]
    NoRoot(String),
    #[error("has the same subject as its authority, so it counts as self-signed; issue it with another common name")]
    NamedAsIssuer,
    #[error(
        "is X.509 version 1 or has CA:TRUE, so a root authority without name constraints must sign it directly; \
         issue it as version 3 with CA:FALSE"
    )]
    NeedsDirectRoot,
    #[error("has its DNS name only as its common name, under an authority with name constraints; add a subjectAltName")]
    NeedsAlternativeName,
    #[error(
        "has a signature or a key that is not supported; issue it with SHA-256 or better, and with RSA of 2048 bits or \
         more, ECDSA on P-256 or P-384, or Ed25519"
    )]
    Algorithm,
    #[error("is revoked: the revocation list names {0}; issue a new certificate")]
    Revoked(String),
    #[error("cannot be checked for revocation: no current list is signed by {0}; add one to sslcrl")]
    NoCurrentList(String),
}

impl Refusal {
    pub const UNTRUSTED: Self = Self::Fault(Fault::Untrusted);
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<webpki::Error> for Refusal {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error::{UnsupportedSignatureAlgorithmContext, UnsupportedSignatureAlgorithmForPublicKeyContext};
        if matches!(
            error,
            UnsupportedSignatureAlgorithmContext(_) | UnsupportedSignatureAlgorithmForPublicKeyContext(_)
        ) {
            return Self::Algorithm;
        }
        Fault::from(&error).into()
    }
}

impl From<Refusal> for rustls::Error {
    fn from(refusal: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

fn refusal_in(error: &sqlx::Error) -> Option<&Refusal> {
    let rustls::Error::InvalidCertificate(CertificateError::Other(other)) = tls_error(error)? else { return None };
    other.0.downcast_ref()
}

/// The cause and the cure, if `error` comes from a handshake that one side has refused.
pub(crate) fn explain(error: &sqlx::Error) -> Option<String> {
    if let Some(refusal) = refusal_in(error) {
        return Some(format!("the peer's certificate {refusal}"));
    }

    let refused = tls_error(error)?;
    if let rustls::Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion) =
        refused
    {
        return Some(format!(
            "{refused}; the server must allow TLS 1.2 or 1.3 within ssl_min_protocol_version and ssl_max_protocol_version, \
             and have a key of RSA, ECDSA on P-256 or P-384, or Ed25519"
        ));
    }
    explain_refusal(error, ROOT_KEY)
}
