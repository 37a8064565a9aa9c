//! The client's side: the TLS handshake, and the headers that say who calls.

use super::peer::PeerCredential;
use super::rules::{Role, Rule};
use super::{Security, TokenKind};
use crate::channel::Io;
use leasehold_model::Address;
use rustls::pki_types::ServerName;
use std::io;
use tokio_rustls::TlsConnector;
use tonic::codegen::http::{HeaderMap, Request};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

/// Metadata of a change: the user who asks, as the client states it.
pub(crate) const USER: &str = "leasehold-user-bin";
/// Metadata of a change: why it is made.
pub(crate) const REASON: &str = "leasehold-reason-bin";

/// In a request's extensions: the call goes to a gateway's tunnel port, from another gateway if there is a credential.
#[derive(Debug, Clone)]
pub(crate) struct Relayed(pub(crate) Option<PeerCredential>);

/// What a client presents.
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
        // A gateway sends its caller token too: its credential does not count while it is reaped.
        for kind in rule.tokens().iter().chain(relayed.map(|_| &TokenKind::Caller)) {
            if let Some(value) = self.security.presented(*kind) {
                request.headers_mut().insert(kind.header(), value);
            }
        }
        if rule == Rule::Admin {
            request.headers_mut().extend(self.audit.clone());
        }
    }
}

impl Security {
    /// Wraps a connection to `peer` in TLS for `protocol`, if `tls.ca_file` is set. During a transition, a peer without
    /// TLS is reached by `reconnect`.
    pub(crate) async fn secure(
        &self,
        peer: &Address,
        protocol: &[u8],
        io: Box<dyn Io>,
        reconnect: impl Future<Output = io::Result<Box<dyn Io>>>,
    ) -> io::Result<Box<dyn Io>> {
        let Some(config) = self.0.tls.as_ref().and_then(|tls| tls.current().client.clone()) else { return Ok(io) };
        let host = peer.as_str().rsplit_once(':').map_or("", |(host, _)| host);
        let name = self.settings().server_name.as_deref().unwrap_or_else(|| host.trim_matches(['[', ']']));
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| io::Error::other(format!("a certificate cannot name {name}; set tls.server_name")))?;
        let error = match TlsConnector::from(config).with_alpn(vec![protocol.to_vec()]).connect(name, io).await {
            Ok(stream) => return Ok(Box::new(stream)),
            Err(error) => error,
        };
        let advice = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // Only a peer that answers in another protocol is dialled again, never one with a bad certificate.
            Some(rustls::Error::InvalidMessage(_)) if self.settings().transition => return reconnect.await,
            Some(rustls::Error::InvalidMessage(_)) => {
                "; the peer does not speak TLS: set tls.cert_file there, or security.transition here"
            }
            Some(rustls::Error::InvalidCertificate(_)) => {
                "; check the peer's tls.cert_file against tls.ca_file and tls.server_name here"
            }
            Some(_) | None => "",
        };
        Err(io::Error::new(error.kind(), format!("TLS handshake failed: {error}{advice}")))
    }
}
