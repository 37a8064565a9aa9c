//! TLS to the server, as a [`Policy`] asks for it.

use super::Negotiated;
use crate::postgres::trust::{ClientFiles, Encryption, Policy, Verifier, Version};
use leasehold_credentials::{Identity, tls_error};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, Error};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The message `SSLRequest`: its length and its code.
const SSL_REQUEST: u64 = 8 << 32 | 80_877_103;
/// The protocol's name in a direct handshake (ALPN).
const PROTOCOL: &[u8] = b"postgresql";

/// A TLS policy, together with the certificates and keys that were read from its files.
#[derive(Clone)]
pub(crate) struct Tls {
    pub policy: Policy,
    pub identity: Option<Arc<Identity>>,
    verifier: Arc<Verifier>,
}

impl Tls {
    pub fn read(mut policy: Policy) -> Result<Self, String> {
        let verifier = Arc::new(Verifier::new(policy.verification.as_ref())?);

        let mut identity = None;
        if let Some(ClientFiles { certificate, key, are_defaults }) = &policy.client {
            match Identity::read_for_store(&certificate.to_file(), &key.to_file()) {
                Ok(read) => identity = Some(Arc::new(read)),
                // Unusable default files are no error, because most servers ask for no client certificate. If a server
                // does ask, and refuses us, the error includes this summary.
                Err(error) if *are_defaults => policy.summary += &format!("; no certificate is shown, because {error}"),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self { policy, identity, verifier })
    }

    /// Whether the driver alone does all that the policy asks. Verifying a server is never left to the driver.
    pub(super) fn suits_driver(&self) -> bool {
        let policy = &self.policy;
        let has_usual_handshake =
            policy.versions == [Version::Tls12, Version::Tls13] && policy.sends_name && !policy.is_direct;
        // The driver reads these variables itself. It would present their certificate even if the URL turns client
        // certificates off.
        let has_unwanted_files =
            self.identity.is_none() && ["PGSSLCERT", "PGSSLKEY"].iter().any(|name| std::env::var_os(name).is_some());

        policy.encryption == Encryption::Never
            || (policy.verification.is_none() && has_usual_handshake && !has_unwanted_files)
    }

    /// Configures the driver, for connections without the relay.
    pub(in crate::postgres) fn apply(&self, driver: PgConnectOptions) -> PgConnectOptions {
        let driver = driver.ssl_mode(match self.policy.encryption {
            Encryption::Never => PgSslMode::Disable,
            Encryption::Preferred => PgSslMode::Prefer,
            Encryption::Required => PgSslMode::Require,
        });
        match &self.identity {
            Some(own) => driver.ssl_client_cert_from_pem(&own.chain_pem).ssl_client_key_from_pem(&own.key_pem),
            None => driver,
        }
    }

    /// Begins the handshake without asking for TLS first. Returns `None` if the server does not answer in TLS.
    pub(super) async fn begin_directly(&self, tcp: TcpStream, host: &str) -> sqlx::Result<Option<Negotiated>> {
        let stream = match self.handshake(tcp, host, vec![PROTOCOL.to_vec()]).await {
            Ok(stream) => stream,
            // PostgreSQL closes the connection, and a pooler may send an error in the clear first.
            Err(sqlx::Error::Io(error)) if matches!(tls_error(&error), None | Some(Error::InvalidMessage(_))) => {
                tracing::debug!(%error, "the database takes no direct TLS handshake");
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        // Any other service with the same certificate would get this far too, and must not get our login.
        if stream.get_ref().1.alpn_protocol() != Some(PROTOCOL) {
            let why = "with sslnegotiation=direct, the server or its proxy must choose the ALPN protocol postgresql";
            return Err(sqlx::Error::Tls(why.into()));
        }
        Ok(Some(with_certificate(stream)))
    }

    /// Asks the server for TLS as the policy says.
    pub(super) async fn negotiate(&self, mut tcp: TcpStream, host: &str) -> sqlx::Result<Negotiated> {
        if self.policy.encryption == Encryption::Never {
            return Ok((Box::new(tcp), None));
        }

        tcp.write_u64(SSL_REQUEST).await?;
        // Read exactly one byte, so that nothing which was sent in the clear can pass for encrypted data.
        match tcp.read_u8().await? {
            b'S' => {}
            b'N' if self.policy.encryption == Encryption::Preferred => return Ok((Box::new(tcp), None)),
            b'N' => return Err(sqlx::Error::Tls("server does not support TLS".into())),
            other => return Err(sqlx::Error::Protocol(format!("the answer to the request for TLS is {other:#04x}"))),
        }

        Ok(with_certificate(self.handshake(tcp, host, Vec::new()).await?))
    }

    /// Makes the TLS handshake, in which it offers `protocols` (ALPN).
    async fn handshake(
        &self,
        tcp: TcpStream,
        host: &str,
        protocols: Vec<Vec<u8>>,
    ) -> sqlx::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| sqlx::Error::Tls(error.into()))?;
        let mut config = self.config().map_err(|error| sqlx::Error::Tls(error.into()))?;
        config.alpn_protocols = protocols;
        Ok(TlsConnector::from(Arc::new(config)).connect(name, tcp).await?)
    }

    fn config(&self) -> Result<ClientConfig, Error> {
        let known = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)];
        let allowed = known.iter().filter(|(version, _)| self.policy.versions.contains(version));
        let versions: Vec<_> = allowed.map(|(_, protocol)| *protocol).collect();

        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
        let config = config.dangerous().with_custom_certificate_verifier(self.verifier.clone());
        let mut config = match &self.identity {
            Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.certified)))),
            None => config.with_no_client_auth(),
        };
        config.enable_sni = self.policy.sends_name;
        Ok(config)
    }
}

fn with_certificate(stream: TlsStream<TcpStream>) -> Negotiated {
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    (Box::new(stream), certificate)
}
