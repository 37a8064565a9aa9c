//! Judges a server's certificate during the handshake.

use super::names;
use super::path::Search;
use super::policy::Verification;
use super::refusal::Refusal;
use super::revocation::RevocationLists;
use super::x509::Certificate;
use leasehold_credentials::{Authorities, Fault};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use std::fmt;
use std::sync::LazyLock;

/// The system's authorities. Errors in reading them are ignored, because a missing one only makes fewer servers
/// trusted.
static SYSTEM: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

/// A [`Verification`], with the contents of its files loaded.
struct Trust {
    /// The certificates of the root file.
    listed: Vec<CertificateDer<'static>>,
    needs_name: bool,
    lists: Option<RevocationLists>,
}

impl Trust {
    fn read(verification: &Verification) -> Result<Self, String> {
        let mut listed = Vec::new();
        if let Some(file) = &verification.root_file {
            listed = Authorities::parse(&file.to_file().read()?)?.certificates;
        }

        let mut lists = None::<RevocationLists>;
        if let Some(file) = &verification.list_file {
            lists.get_or_insert_default().add_file(&file.to_file())?;
        }
        if let Some(folder) = &verification.list_folder {
            lists.get_or_insert_default().add_folder(folder.name, folder.value.as_ref())?;
        }

        Ok(Self { listed, needs_name: verification.needs_name, lists })
    }

    /// Checks the server against the root file, and then against the `system`'s authorities.
    ///
    /// Anybody can get a certificate from the system's authorities, so such a certificate must name `host` in every
    /// mode.
    fn check(&self, search: &Search<'_>, system: &[CertificateDer<'_>], host: &str) -> Result<(), Refusal> {
        let refusal = match search.run_with_intermediates(&self.listed) {
            Ok(()) if self.needs_name => return names::check(search.server, host),
            Ok(()) => return Ok(()),
            Err(refusal) => refusal,
        };

        match search.run(system) {
            Ok(()) => names::check(search.server, host),
            Err(by_system) if refusal == Refusal::UNTRUSTED => Err(by_system),
            Err(_) => Err(refusal),
        }
    }
}

/// The verifier for a handshake. In every mode, the server must prove that it has the key of its certificate, because
/// channel binding relies on that.
pub(crate) struct Verifier {
    /// With `None`, any certificate is accepted.
    trust: Option<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Reads the files of `verification`.
    pub fn new(verification: Option<&Verification>) -> Result<Self, String> {
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        Ok(Self { trust: verification.map(Trust::read).transpose()?, algorithms })
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Refusal> {
    Certificate::parse(der).ok_or_else(|| Fault::Invalid("it is malformed".to_owned()).into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            let search = Search { server: &parse(own)?, sent, lists: trust.lists.as_ref(), now };
            trust.check(&search, &SYSTEM, &name.to_str())?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls has no function for a bare key here, and its function for certificates refuses version 1.
        let server = parse(certificate)?;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);

        if algorithms.any(|algorithm| server.verifies(*algorithm, message, signed.signature())) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let server = parse(certificate)?;
        verify_tls13_signature_with_raw_key(message, &server.key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Certificates;
    use rustls::pki_types::pem::PemObject;
    use std::path::Path;
    use std::time::Duration;

    fn read(file: &Path) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(file).unwrap()
    }

    #[test]
    fn a_listed_self_signed_certificate_is_trusted_only_within_its_dates() {
        let own = read(&Certificates::self_signed("-newkey ed25519").files().cert);
        let server = parse(&own).unwrap();
        let is_trusted = |seconds| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            Search { server: &server, sent: &[], lists: None, now }.run(std::slice::from_ref(&own)).is_ok()
        };

        let now = UnixTime::now().as_secs();
        assert_eq!([0, now, now * 2].map(is_trusted), [false, true, false]);
    }

    #[test]
    fn t10_the_systems_authorities_count_only_for_a_certificate_that_names_the_host() {
        let made = Certificates::make("db");
        let authority = [read(&made.files().ca)];
        let own = read(&made.files().cert);
        let search = Search { server: &parse(&own).unwrap(), sent: &[], lists: None, now: UnixTime::now() };

        let unlisted = Trust { listed: Vec::new(), needs_name: false, lists: None };
        assert_eq!(unlisted.check(&search, &authority, "127.0.0.1"), Ok(()));
        assert!(matches!(unlisted.check(&search, &authority, "127.0.0.2"), Err(Refusal::Fault(Fault::Name { .. }))));

        let listed = Trust { listed: authority.to_vec(), ..unlisted };
        assert_eq!(listed.check(&search, &[], "127.0.0.2"), Ok(()));
    }

    #[test]
    fn t10_no_damaged_certificate_is_trusted() {
        // The first takes the path through webpki. The second has CA:TRUE, and is compared with the root.
        for made in [Certificates::make("db"), Certificates::self_signed("-newkey ed25519")] {
            let roots = [read(&made.files().ca)];
            let own = read(&made.files().cert).to_vec();
            let is_trusted = |der: &[u8]| {
                let Some(server) = Certificate::parse(der) else { return false };
                Search { server: &server, sent: &[], lists: None, now: UnixTime::now() }.run(&roots).is_ok()
            };
            assert!(is_trusted(&own));

            for index in 0..own.len() {
                let mut damaged = own.clone();
                damaged[index] ^= 0x81;
                assert!(!is_trusted(&damaged) && !is_trusted(&own[..index]), "byte {index}");
            }
        }
    }
}
