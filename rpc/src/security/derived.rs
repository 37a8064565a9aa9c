//! TLS that needs no setup, so that the tokens of a cluster under `shard-manager up` never cross the network in the clear
//! (A10).
//!
//! Each token determines a key pair and a host name. A client asks for the name of a token that it has, and accepts only
//! the public key of that token (RFC 7250). So the server proves that it knows the token before it is sent one. There
//! is no authority and no date, and whoever can send a token can also use this TLS. Replacing a token replaces its keys
//! in the same steps.
//!
//! A client that is not ours, such as curl, asks for no such name. It gets the unit's certificate.

use super::client::{CertificateRefused, Protocol};
use super::{Security, TokenKind, hex, tls};
use crate::channel::Io;
use futures::future::BoxFuture;
use leasehold_credentials::tls_error;
use leasehold_model::Address;
use ring::digest::Digest;
use ring::hmac;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, PeerIncompatible, ServerConfig,
    SignatureScheme,
};
use std::sync::Arc;
use std::{fmt, io};
use tokio_rustls::TlsConnector;

/// The end of each token's host name.
const DOMAIN: &str = ".token.leasehold.invalid";
/// What precedes the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
/// The tokens by which a client may know a server, in the order in which it tries them.
const KINDS: [TokenKind; 2] = [TokenKind::Join, TokenKind::Admin];

/// Tells a process that is no part of a unit whether it may send its tokens to a peer that has no derived TLS.
#[derive(Clone)]
pub struct PlainTextCheck(pub Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>);

impl fmt::Debug for PlainTextCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlainTextCheck").finish_non_exhaustive()
    }
}

/// The Ed25519 key that `secret` determines for `purpose`.
#[must_use]
pub fn derive_key(secret: &[u8], purpose: &str) -> PrivatePkcs8KeyDer<'static> {
    let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
    [&PKCS8_PREFIX, seed.as_ref()].concat().into()
}

fn name_of(token: &Digest) -> String {
    let name = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, token.as_ref()), b"TLS name");
    format!("t{}{DOMAIN}", hex(&name.as_ref()[..16]))
}

/// The key pair of one token, for either side of a connection. A server has `None` for a token that it does not know.
#[derive(Debug)]
struct TokenKey(Option<Arc<CertifiedKey>>);

impl TokenKey {
    fn of(token: &Digest) -> Self {
        let key = any_eddsa_type(&derive_key(token.as_ref(), "TLS key")).expect("any 32 bytes are a key");
        let public = key.public_key().expect("ring knows the public key").to_vec();
        Self(Some(Arc::new(CertifiedKey::new(vec![public.into()], key))))
    }
}

impl ResolvesServerCert for TokenKey {
    /// Without a key, rustls sends the alert `access_denied`.
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for TokenKey {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.0.as_ref().is_some_and(|own| own.cert[0] == *shown) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = tls::provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(&**shown), signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

async fn handshake(token: &Digest, protocol: Protocol, io: Box<dyn Io>) -> io::Result<Box<dyn Io>> {
    let mut config = ClientConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TokenKey::of(token)))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![protocol.alpn().into()];

    let name = ServerName::try_from(name_of(token)).expect("it has only letters, digits and dots");
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, io).await?))
}

/// Whether a handshake has failed at a unit that does not know the token.
fn is_unknown_token(error: &io::Error) -> bool {
    matches!(tls_error(error), Some(rustls::Error::AlertReceived(AlertDescription::AccessDenied)))
}

impl Security {
    /// Whether connections begin with derived TLS. A process that is no part of a unit tries it only if it has a `check`.
    pub(crate) fn dials_derived_tls(&self, check: Option<&PlainTextCheck>) -> bool {
        let wants = self.protection().map_or(check.is_some(), |protection| protection.derives_tls());
        wants && self.settings().ca_file.is_none() && KINDS.into_iter().any(|kind| self.has(kind))
    }

    /// Opens a connection to `peer` by `connect`, with the operator's TLS, with derived TLS, or with neither.
    pub(crate) async fn open<F: Future<Output = io::Result<Box<dyn Io>>>>(
        &self,
        peer: &Address,
        protocol: Protocol,
        check: Option<&PlainTextCheck>,
        connect: impl Fn() -> F,
    ) -> io::Result<Box<dyn Io>> {
        if !self.dials_derived_tls(check) {
            let opened = self.secure(peer, protocol, connect().await?, connect()).await;
            // While `security.transition` brings in the operator's certificates, the other units still have derived TLS.
            let is_refused = opened.as_ref().is_err_and(CertificateRefused::is);
            if is_refused && self.protection().is_some_and(|protection| protection.derives_tls()) {
                return self.open_derived(protocol, &connect).await.or(opened);
            }
            return opened;
        }

        let error = match self.open_derived(protocol, &connect).await {
            Err(error) if tls_error(&error).is_some() => error,
            // A connection that broke says nothing about the peer. If it were followed by a plain one, that might reach
            // a unit that has TLS, and outlast the waiver.
            opened => return opened,
        };
        if is_unknown_token(&error) {
            let why = "the unit does not know this token; send one that `shard-manager tokens` prints, as \
                cluster.join_token_file or admin.token_file";
            return Err(CertificateRefused::because(why));
        }

        let may_be_plain = match (self.protection(), check) {
            (Some(protection), _) => protection.is_waived || self.settings().transition,
            (None, Some(check)) => check.0().await,
            (None, None) => false,
        };
        if may_be_plain {
            return connect().await;
        }
        Err(io::Error::other(format!(
            "TLS handshake failed: {error}; the peer lacks the TLS that units derive from their secret, and the database \
             shows no live unit of 0.1.7. If the units have your own certificates, set tls.ca_file"
        )))
    }

    /// Tries each of this process's tokens, until the peer knows one.
    async fn open_derived<F: Future<Output = io::Result<Box<dyn Io>>>>(
        &self,
        protocol: Protocol,
        connect: &impl Fn() -> F,
    ) -> io::Result<Box<dyn Io>> {
        let mut opened = Err(io::Error::other("this process has no token"));
        for kind in KINDS {
            let Some(token) = self.tokens(kind).map(|tokens| tokens.current().digests[0]) else { continue };
            opened = handshake(&token, protocol, connect().await?).await;
            if !opened.as_ref().is_err_and(is_unknown_token) {
                break;
            }
        }
        opened
    }

    /// The configuration of listeners for a client that asks for the host `name`. `None` if they have no TLS.
    #[must_use]
    pub fn server_tls_for(&self, name: Option<&str>) -> Option<Arc<ServerConfig>> {
        let Some(own) = self.protection().and_then(|it| it.server.clone()) else { return self.server_tls() };
        let Some(name) = name.filter(|name| name.ends_with(DOMAIN)) else { return self.server_tls().or(Some(own)) };

        let mut tokens =
            KINDS.into_iter().filter_map(|kind| self.tokens(kind)).flat_map(|it| it.current().digests.clone());
        let key = tokens.find(|token| name_of(token) == name).map_or(TokenKey(None), |token| TokenKey::of(&token));
        let mut config = ServerConfig::clone(&own);
        config.cert_resolver = Arc::new(key);
        Some(Arc::new(config))
    }

    /// Whether this is a part of a unit that takes tokens only over TLS.
    #[must_use]
    pub fn keeps_tokens_private(&self) -> bool {
        self.protection().is_some_and(|protection| protection.derives_tls() && !protection.is_waived)
    }
}
