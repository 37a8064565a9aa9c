//! Why a listener refuses a call before any handler sees it.

use super::TokenKind;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::refusal::Credential;

/// What a caller lacks. Each case is reported as gRPC `UNAUTHENTICATED` and HTTP 401.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Denied {
    /// The connection is plain.
    #[error(
        "this listener requires TLS; set tls.ca_file, or use https. Under `up`, `shard-manager tokens --ca` prints the authority"
    )]
    Tls,
    /// The client showed no certificate.
    #[error("this listener requires a client certificate; set tls.cert_file and tls.key_file")]
    Certificate,
    /// The token is missing or wrong.
    #[error("the token is missing or not accepted; send one from {}", .0.key())]
    Token(TokenKind),
}

impl Denied {
    /// Every value.
    pub const ALL: [Self; 5] = [
        Self::Tls,
        Self::Certificate,
        Self::Token(TokenKind::Join),
        Self::Token(TokenKind::Admin),
        Self::Token(TokenKind::Caller),
    ];

    /// The machine-readable reason.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Tls => "TLS_REQUIRED",
            Self::Certificate => "CLIENT_CERTIFICATE_REQUIRED",
            Self::Token(TokenKind::Join) => "BAD_JOIN_TOKEN",
            Self::Token(TokenKind::Admin) => "BAD_ADMIN_TOKEN",
            Self::Token(TokenKind::Caller) => "BAD_CALLER_TOKEN",
        }
    }
}

impl From<Denied> for CallError {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Tls => Self::unreachable(denied),
            Denied::Token(TokenKind::Admin) => Refusal::BadCredential(Credential::AdminToken).into(),
            // Peers of 0.1.7 know no other credential for these.
            Denied::Certificate | Denied::Token(TokenKind::Join | TokenKind::Caller) => {
                Refusal::BadCredential(Credential::JoinToken).into()
            }
        }
    }
}
