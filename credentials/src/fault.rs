//! Why a certificate is refused, and what to do about it.

use crate::Usage;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError};
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use webpki::KeyUsage;

/// How many of a certificate's names an error lists.
const NAMES_SHOWN: usize = 4;

/// What is wrong with a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Its validity ended at this time.
    Expired(UnixTime),
    /// Its validity begins at this time.
    NotYetValid(UnixTime),
    /// No trusted authority signed it.
    Untrusted,
    /// It is made for signing other certificates.
    IsAuthority,
    /// It does not allow this usage.
    Usage(Usage),
    /// It lacks a name.
    Name {
        /// The name that is dialled.
        wanted: String,
        /// Its names, as webpki writes them: `DnsName("a")`.
        has: Vec<String>,
    },
    /// Anything else, in the verifier's words.
    Invalid(String),
}

impl Fault {
    /// Describes the cause and the remedy. The text continues a sentence that begins with "the certificate". `ca_key`
    /// is the setting that names the authorities.
    #[must_use]
    pub fn explain(&self, ca_key: &str) -> String {
        let date = |time: &UnixTime| humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
        match self {
            Self::Expired(at) => format!("expired at {}; renew it", date(at)),
            Self::NotYetValid(at) => format!("is not valid before {}; check the clocks", date(at)),
            Self::Untrusted => format!("is not trusted; {ca_key} has to name who signs it, and any intermediate certificates must follow it"),
            Self::IsAuthority => "is an authority's certificate (CA:TRUE); use one that an authority signed, as `shard-manager tls cert` makes".into(),
            Self::Usage(usage) => {
                let side = if *usage == Usage::Server { "server" } else { "client" };
                format!("does not allow {side} authentication; issue it with the extended key usage {side}Auth")
            }
            Self::Name { wanted, has } => {
                let names = has.iter().take(NAMES_SHOWN).filter_map(|name| name.split(['(', ')']).nth(1));
                let names = names.map(|name| name.trim_matches('"')).collect::<Vec<_>>().join(", ");
                let names = if names.is_empty() { names } else { format!(" (it names {names})") };
                // Suggest `tls.server_name` only for connections within the cluster, because it applies to no others.
                let how = if ca_key.starts_with("tls.") { " (see tls.server_name)" } else { "" };
                format!("does not name {wanted}{names}; add that name, or use a name or an address that it is made for{how}")
            }
            Self::Invalid(why) => format!("is invalid ({why}); issue a new X.509 version 3 certificate"),
        }
    }
}

impl From<&webpki::Error> for Fault {
    #[allow(clippy::wildcard_enum_match_arm, reason = "the type is open")]
    fn from(error: &webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            E::CertExpired { not_after, .. } => Self::Expired(*not_after),
            E::CertNotValidYet { not_before, .. } => Self::NotYetValid(*not_before),
            // A bad signature means that the signer has the name of a trusted authority, but another key.
            E::UnknownIssuer | E::InvalidSignatureForPublicKey => Self::Untrusted,
            E::CaUsedAsEndEntity => Self::IsAuthority,
            E::RequiredEkuNotFoundContext(it) if it.required == KeyUsage::client_auth() => Self::Usage(Usage::Client),
            E::RequiredEkuNotFoundContext(_) => Self::Usage(Usage::Server),
            E::CertNotValidForName(it) => Self::Name { wanted: it.expected.to_str().into(), has: it.presented.clone() },
            other => Self::Invalid(other.to_string()),
        }
    }
}

/// What a client found wrong with a server's certificate.
#[allow(clippy::wildcard_enum_match_arm, reason = "the type is open")]
fn of_server(error: &CertificateError) -> Fault {
    use CertificateError as E;
    match error {
        E::ExpiredContext { not_after, .. } => Fault::Expired(*not_after),
        E::NotValidYetContext { not_before, .. } => Fault::NotYetValid(*not_before),
        E::UnknownIssuer | E::BadSignature => Fault::Untrusted,
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => Fault::Usage(Usage::Server),
        E::NotValidForNameContext { expected, presented } => {
            Fault::Name { wanted: expected.to_str().into(), has: presented.clone() }
        }
        E::Other(other) => {
            other.0.downcast_ref::<webpki::Error>().map_or_else(|| Fault::Invalid(other.to_string()), Fault::from)
        }
        other => Fault::Invalid(other.to_string()),
    }
}

/// What a server's alert says about the client's certificate.
#[allow(clippy::wildcard_enum_match_arm, reason = "the type is open")]
const fn of_client(alert: AlertDescription) -> Option<&'static str> {
    use AlertDescription as A;
    Some(match alert {
        A::CertificateExpired => "it has expired or is not valid yet; renew it, and check the clocks",
        A::UnknownCA | A::DecryptError => "it is not trusted; add its authority to the peer's CA file",
        A::UnsupportedCertificate => {
            "it does not allow client authentication; issue it with the extended key usage clientAuth"
        }
        A::CertificateRequired => "none was shown; configure one",
        A::BadCertificate | A::CertificateUnknown | A::CertificateRevoked => {
            "check its dates, its usage and its authority; the peer's log has the cause"
        }
        _ => return None,
    })
}

/// The cause and the remedy, if a client's `error` means that either side refused the other's certificate. `ca_key` is
/// the setting that names the client's authorities.
#[must_use]
pub fn explain_refusal(error: &(dyn Error + 'static), ca_key: &str) -> Option<String> {
    let error = tls_error(error)?;
    if let rustls::Error::InvalidCertificate(invalid) = error {
        return Some(format!("the peer's certificate {}", of_server(invalid).explain(ca_key)));
    }
    let rustls::Error::AlertReceived(alert) = error else { return None };
    Some(format!("the peer refuses this process's certificate: {}", of_client(*alert)?))
}

/// The rustls error among the causes of `error`.
#[must_use]
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    std::iter::successors(Some(error), |error| beneath(*error)).take(16).find_map(|error| error.downcast_ref())
}

/// The next error in the chain of causes. Unlike `source`, this does not skip the error that an I/O error or an `Arc`
/// wraps.
fn beneath<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    if let Some(within) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return Some(within);
    }
    match error.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
        Some(shared) => Some(&**shared),
        None => error.source(),
    }
}
