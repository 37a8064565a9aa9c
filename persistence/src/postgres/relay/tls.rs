//! TLS to the server, verified as `sslmode` says.

use super::Stream;
use leasehold_credentials::{Authorities, Identity};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The message `SSLRequest`: its length and its code.
const SSL_REQUEST: u64 = 8 << 32 | 80_877_103;

static SYSTEM_ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
});

/// What a URL asks of TLS.
#[derive(Clone)]
pub(crate) struct Tls {
    pub mode: PgSslMode,
    /// Trusted besides the system's authorities.
    pub authorities: Option<Arc<Authorities>>,
    pub identity: Option<Arc<Identity>>,
}

impl Tls {
    /// Whether `sslrootcert` counts. It may hold the server's own certificate, which the driver would refuse.
    pub(super) const fn verifies_by_file(&self) -> bool {
        self.authorities.is_some() && matches!(self.mode, PgSslMode::VerifyCa | PgSslMode::VerifyFull)
    }

    /// Configures the driver, for connections without the relay.
    pub fn apply(&self, driver: PgConnectOptions) -> PgConnectOptions {
        // An empty list overrules PGSSLROOTCERT=system, which the driver would take for a file.
        let roots = self.authorities.as_ref().map(|it| it.pem.clone().into_bytes()).unwrap_or_default();
        let driver = driver.ssl_mode(self.mode).ssl_root_cert_from_pem(roots);
        match &self.identity {
            Some(own) => driver.ssl_client_cert_from_pem(&own.chain_pem).ssl_client_key_from_pem(&own.key_pem),
            None => driver,
        }
    }

    /// The stream to use, and the server's certificate if that is encrypted.
    pub(super) async fn negotiate(
        &self,
        mut tcp: TcpStream,
        host: &str,
    ) -> sqlx::Result<(Box<dyn Stream>, Option<CertificateDer<'static>>)> {
        if matches!(self.mode, PgSslMode::Disable) {
            return Ok((Box::new(tcp), None));
        }
        tcp.write_u64(SSL_REQUEST).await?;
        // Exactly one byte: nothing that was sent in the clear may pass for encrypted.
        match tcp.read_u8().await? {
            b'S' => {}
            b'N' if matches!(self.mode, PgSslMode::Prefer) => return Ok((Box::new(tcp), None)),
            b'N' => return Err(sqlx::Error::Tls("server does not support TLS".into())),
            other => return Err(sqlx::Error::Protocol(format!("the answer to the request for TLS is {other:#04x}"))),
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|error| sqlx::Error::Tls(error.into()))?;
        let config = self.config().map_err(|error| sqlx::Error::Tls(error.into()))?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        Ok((Box::new(stream), certificate))
    }

    fn config(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Verifier { tls: self.clone(), algorithms: provider.signature_verification_algorithms };
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        Ok(match &self.identity {
            Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.certified)))),
            None => config.with_no_client_auth(),
        })
    }
}

/// In every mode the server must prove that it has the key of its certificate. Channel binding relies on that.
struct Verifier {
    tls: Tls,
    algorithms: WebPkiSupportedAlgorithms,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verifier").field("mode", &self.tls.mode).finish_non_exhaustive()
    }
}

impl Verifier {
    fn check_trust(&self, own: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (mut roots, file) = (SYSTEM_ROOTS.clone(), self.tls.authorities.iter());
        roots.extend(file.clone().flat_map(|it| it.roots.roots.iter().cloned()));
        let parsed = ParsedCertificate::try_from(own)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, chain, now, self.algorithms.all) {
            // `openssl req -x509` marks its certificate as an authority. webpki checks the dates before it refuses that.
            Err(Error::InvalidCertificate(CertificateError::Other(why)))
                if matches!(why.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                let mut listed = file.flat_map(|it| CertificateDer::pem_slice_iter(it.pem.as_bytes())).flatten();
                if listed.any(|it| it == *own) { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
            }
            verified => verified,
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.tls.mode {
            PgSslMode::Disable | PgSslMode::Allow | PgSslMode::Prefer | PgSslMode::Require => {}
            PgSslMode::VerifyCa => self.check_trust(own, chain, now)?,
            PgSslMode::VerifyFull => {
                self.check_trust(own, chain, now)?;
                verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_credentials::File;
    use leasehold_harness::Certificates;
    use std::time::Duration;

    #[test]
    fn a_listed_self_signed_certificate_is_trusted_only_within_its_dates() {
        let made = Certificates::self_signed("-newkey ed25519");
        let listed = Authorities::parse(&File::new("sslrootcert", made.files().ca).read().unwrap()).unwrap();
        let own = CertificateDer::from_pem_slice(listed.pem.as_bytes()).unwrap();
        let tls = Tls { mode: PgSslMode::VerifyCa, authorities: Some(Arc::new(listed)), identity: None };
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        let (verifier, now) = (Verifier { tls, algorithms }, UnixTime::now().as_secs());
        let is_trusted =
            |at| verifier.check_trust(&own, &[], UnixTime::since_unix_epoch(Duration::from_secs(at))).is_ok();
        assert_eq!([0, now, now * 2].map(is_trusted), [false, true, false]);
    }
}
