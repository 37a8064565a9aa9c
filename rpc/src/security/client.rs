//! The client's side of security: the TLS handshake, and the headers that say who calls.

use super::peer::PeerCredential;
use super::preface::await_acceptance;
use super::rules::{Role, Rule};
use super::tls::CA_FILE;
use super::{Security, TokenKind};
use crate::channel::Io;
use leasehold_credentials::{explain_refusal, tls_error};
use leasehold_model::Address;
use rustls::pki_types::ServerName;
use std::io;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tonic::codegen::http::{HeaderMap, Request};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

/// The metadata in which an operator's change names its user, as the client states it.
pub(crate) const USER: &str = "leasehold-user-bin";
/// The metadata in which an operator's change gives its reason.
pub(crate) const REASON: &str = "leasehold-reason-bin";

/// Marks a request, in its extensions, as going to a gateway's tunnel port. If the sender is a gateway that is a member
/// of the cluster, this holds its credential.
#[derive(Debug, Clone)]
pub(crate) struct Relayed(pub(crate) Option<PeerCredential>);

/// The credentials that a client shows, and the user and reason that it gives for an operator's changes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Identity {
    pub(crate) security: Security,
    /// Whether agents are called through a gateway, which takes a caller token instead of the join token.
    pub(crate) via_gateway: bool,
    audit: HeaderMap,
}

impl Identity {
    pub(crate) fn set_audit(&mut self, user: Option<&str>, reason: Option<&str>) {
        let mut metadata = MetadataMap::new();
        for (name, text) in [(USER, user), (REASON, reason)] {
            if let Some(text) = text {
                metadata.insert_bin(name, BinaryMetadataValue::from_bytes(text.as_bytes()));
            }
        }
        self.audit = metadata.into_headers();
    }

    /// Adds the tokens that the request's route can use.
    pub(crate) fn present<B>(&self, request: &mut Request<B>) {
        let role = if self.via_gateway { Role::Gateway } else { Role::Executor };
        let Some(rule) = Rule::of(role, request.uri().path()) else { return };

        let relayed = request.extensions_mut().remove::<Relayed>();
        if let Some(Relayed(Some(credential))) = &relayed {
            credential.present(request.headers_mut());
        }

        // A relayed call carries the caller token too, because the gateway's own credential may not be accepted. That
        // happens while its membership has expired, until it has joined again.
        let caller_token = if relayed.is_some() { Some(&TokenKind::Caller) } else { None };
        for kind in rule.tokens().iter().chain(caller_token) {
            if let Some(value) = self.security.presented(*kind) {
                request.headers_mut().insert(kind.header(), value);
            }
        }

        if rule == Rule::Admin {
            request.headers_mut().extend(self.audit.clone());
        }
    }
}

/// One side of a new connection refused the other's certificate. Holds the cause and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CertificateRefused(String);

impl CertificateRefused {
    /// If a refused certificate has caused `error`, returns that refusal as an I/O error.
    pub(crate) fn behind(error: &(dyn std::error::Error + 'static)) -> Option<io::Error> {
        explain_refusal(error, CA_FILE).map(Self::because)
    }

    pub(super) fn because(why: impl Into<String>) -> io::Error {
        io::Error::other(Self(why.into()))
    }

    pub(super) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

/// What a client speaks inside TLS.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Protocol {
    Http1,
    /// HTTP/2. A client with a certificate waits until this time to learn whether the server accepts the certificate.
    Http2(Instant),
}

impl Protocol {
    pub(super) const fn alpn(self) -> &'static str {
        match self {
            Self::Http1 => "http/1.1",
            Self::Http2(_) => "h2",
        }
    }
}

/// The host of `address` as a certificate names it.
pub(super) fn host(address: &Address) -> &str {
    address.as_str().rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']'])
}

impl Security {
    /// Wraps a connection to `peer` in TLS for `protocol`, if `tls.ca_file` is set. With `security.transition`, a peer
    /// that does not speak TLS is reached without it, over the new connection that `reconnect` makes.
    pub(crate) async fn secure(
        &self,
        peer: &Address,
        protocol: Protocol,
        io: Box<dyn Io>,
        reconnect: impl Future<Output = io::Result<Box<dyn Io>>>,
    ) -> io::Result<Box<dyn Io>> {
        let Some(config) = self.0.tls.as_ref().and_then(|tls| tls.current().client.clone()) else { return Ok(io) };
        let name = self.settings().server_name.as_deref().unwrap_or_else(|| host(peer));
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| io::Error::other(format!("a certificate cannot name {name}; set tls.server_name")))?;

        let handshake = async {
            let stream = TlsConnector::from(config).with_alpn(vec![protocol.alpn().into()]).connect(name, io).await?;
            match protocol {
                Protocol::Http2(until) if self.settings().cert_file.is_some() => await_acceptance(stream, until).await,
                Protocol::Http1 | Protocol::Http2(_) => Ok(Box::new(stream) as Box<dyn Io>),
            }
        };

        let error = match handshake.await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };

        if let Some(refused) = CertificateRefused::behind(&error) {
            return Err(refused);
        }
        let advice = match tls_error(&error) {
            // Fall back to a plain connection only if the peer does not speak TLS. A bad certificate never causes that.
            Some(rustls::Error::InvalidMessage(_)) if self.settings().transition => return reconnect.await,
            Some(rustls::Error::InvalidMessage(_)) => {
                "; the peer does not speak TLS: set tls.cert_file there, or security.transition here"
            }
            Some(_) | None => "",
        };
        Err(io::Error::new(error.kind(), format!("TLS handshake failed: {error}{advice}")))
    }
}
