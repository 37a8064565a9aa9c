//! Reads certificate authorities, and a process's own certificate and key.
//!
//! The process checks its own certificate in the same way as its peers will. So a mistake is reported at the start with
//! its remedy, and not later as a failed handshake.

use crate::{Content, Error, Fault, File};
use pem::Pem;
use rustls::RootCertStore;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

/// All sections of a PEM file. Comments, and other text between the sections, are skipped.
///
/// rustls does not read the file itself, because it silently skips a section whose markers are not alone on their lines.
fn sections(content: &Content) -> Result<Vec<Pem>, Error> {
    let lines = content.text.split_inclusive(['\r', '\n']);
    let text: String = lines.filter(|line| !line.trim_start().starts_with('#')).collect();

    // The parser skips a section that lacks one of its markers. Its error is dropped, because it can quote a key.
    match pem::parse_many(&text) {
        Ok(all) if ["-----BEGIN", "-----END"].iter().all(|marker| text.matches(marker).count() == all.len()) => Ok(all),
        Ok(_) | Err(_) => {
            Err(content.file.error("has a PEM section that is incomplete, or has a blank line or other text in it"))
        }
    }
}

/// The certificates of a file, decoded and as clean PEM. There is at least one.
fn certificates(content: &Content) -> Result<(Vec<CertificateDer<'static>>, String), Error> {
    let mut all = sections(content)?;
    all.retain(|section| section.tag().ends_with("CERTIFICATE"));
    if all.is_empty() {
        return Err(content.file.error("is not a list of PEM certificates"));
    }
    if let Some(index) = all.iter().position(|section| section.tag() != "CERTIFICATE") {
        let advice = "write it again with `openssl x509`";
        return Err(content.file.error(format_args!("has an invalid certificate: number {}; {advice}", index + 1)));
    }

    let pem = all.iter().map(pem::encode).collect();
    Ok((all.into_iter().map(|section| section.into_contents().into()).collect(), pem))
}

/// The revocation lists of a PEM file.
///
/// # Errors
/// A section of the file is damaged.
pub fn revocation_lists(content: &Content) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    let lists = sections(content)?.into_iter().filter(|section| section.tag() == "X509 CRL");
    Ok(lists.map(|section| section.into_contents().into()).collect())
}

/// The end of a certificate's validity in Unix seconds. `None` unless it is X.509 version 3.
fn not_after(der: &CertificateDer<'_>) -> Option<u64> {
    let certificate = EndEntityCert::try_from(der).ok()?;

    // webpki has no accessor for the date. So verify the certificate at a time far in the future, and take the date
    // from the resulting error.
    let never = UnixTime::since_unix_epoch(Duration::MAX);
    let refused = certificate.verify_for_usage(&[], &[], &[], never, KeyUsage::client_auth(), None, None).err()?;
    let webpki::Error::CertExpired { not_after, .. } = refused else { return None };
    Some(not_after.as_secs())
}

/// The earliest expiry among a file's certificates, in Unix seconds. `None` if they cannot be parsed.
#[must_use]
pub fn expiry(content: &Content) -> Option<u64> {
    let (all, _) = certificates(content).ok()?;
    all.iter().filter_map(not_after).min()
}

/// The authorities of one file.
pub struct Authorities {
    /// For rustls.
    pub roots: Arc<RootCertStore>,
    /// For a client that parses PEM itself.
    pub pem: String,
    /// For a client that verifies certificates itself.
    pub certificates: Vec<CertificateDer<'static>>,
}

impl Authorities {
    /// Takes every certificate of the file.
    ///
    /// # Errors
    /// There is none, or one is invalid.
    pub fn parse(content: &Content) -> Result<Self, Error> {
        let (certificates, pem) = certificates(content)?;
        let mut roots = RootCertStore::empty();
        for (certificate, number) in certificates.iter().zip(1..) {
            let invalid =
                |_| content.file.error(format_args!("has an invalid certificate: number {number} is not X.509"));
            roots.add(certificate.clone()).map_err(invalid)?;
        }
        Ok(Self { roots: Arc::new(roots), pem, certificates })
    }

    /// When the authority that signed `own` expires, in Unix seconds. If none of these authorities signed it, returns
    /// the latest expiry among them. The earliest would mislead, because a bundle may keep old authorities that nobody
    /// uses.
    #[must_use]
    pub fn expiry(&self, own: Option<&Identity>) -> Option<u64> {
        let chain = own.iter().flat_map(|own| &own.certified.cert);
        let chain: Vec<_> = chain.filter_map(|der| EndEntityCert::try_from(der).ok()).collect();
        let all = self.certificates.iter().zip(&self.roots.roots);
        let signers = all.filter(|(_, root)| chain.iter().any(|signed| signed.issuer() == root.subject.as_ref()));
        let of_signers = signers.filter_map(|(der, _)| not_after(der)).max();
        of_signers.or_else(|| self.certificates.iter().filter_map(not_after).max())
    }
}

/// The side of a connection that shows a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// It accepts the connection.
    Server,
    /// It dials.
    Client,
}

/// A certificate chain and its key. It has no `Debug`, so it cannot be logged.
pub struct Identity {
    /// For rustls.
    pub certified: Arc<CertifiedKey>,
    /// The chain, for a client that parses PEM itself.
    pub chain_pem: String,
    /// The key, for a client that parses PEM itself.
    pub key_pem: String,
    /// The certificate's file.
    pub file: File,
}

impl Identity {
    /// Pairs a chain with its key. Both may be in one file.
    ///
    /// # Errors
    /// One is missing or invalid, or they do not belong together.
    pub fn parse(cert: &Content, key: &Content) -> Result<Self, Error> {
        let (chain, chain_pem) = certificates(cert)?;
        EndEntityCert::try_from(&chain[0]).map_err(|error| cert.file.error(Fault::from(&error).explain("")))?;

        // The parser's error is dropped, because it can quote the key.
        let decode = |pem: String| Some((PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?, pem));
        let found = sections(key)?.iter().map(pem::encode).find_map(decode);
        let (der, key_pem) = found.ok_or_else(|| key.file.error("holds no unencrypted private key in PEM"))?;
        let certified = CertifiedKey::from_der(chain, der, &default_provider())
            .map_err(|error| key.file.error(format_args!("cannot be used with {}: {error}", cert.file.key)))?;
        Ok(Self { certified: Arc::new(certified), chain_pem, key_pem, file: cert.file.clone() })
    }

    /// Reads a client certificate for a store. Its signer is not checked, because only the store knows whom it trusts.
    ///
    /// # Errors
    /// As [`Self::parse`], or it is not valid now, or not for a client.
    pub fn read_for_store(cert: &File, key: &File) -> Result<Self, Error> {
        let identity = Self::parse(&cert.read()?, &key.read()?)?;
        identity.check(Usage::Client, None).map_err(|fault| cert.error(fault.explain("")))?;
        Ok(identity)
    }

    /// Verifies the certificate at the current time, as a peer that trusts `authorities` would. If `authorities` is
    /// `None`, only its dates and its usage are checked.
    ///
    /// # Errors
    /// Why the peer would refuse it.
    pub fn check(&self, usage: Usage, authorities: Option<&Authorities>) -> Result<(), Fault> {
        let purpose = if usage == Usage::Server { KeyUsage::server_auth() } else { KeyUsage::client_auth() };
        let (roots, intermediates) =
            authorities.map_or((&[][..], &[][..]), |it| (&it.roots.roots, &self.certified.cert[1..]));
        let algorithms = default_provider().signature_verification_algorithms.all;
        let leaf = self.leaf();

        let verified = leaf.verify_for_usage(algorithms, roots, intermediates, UnixTime::now(), purpose, None, None);
        match verified.map(drop).map_err(|error| Fault::from(&error)) {
            Err(Fault::Untrusted | Fault::IsAuthority) if authorities.is_none() => Ok(()),
            verified => verified,
        }
    }

    /// Checks that it is valid for a DNS name or an IP address.
    ///
    /// # Errors
    /// The certificate does not list `name`, or `name` is neither a DNS name nor an IP address.
    pub fn check_name(&self, name: &str) -> Result<(), Fault> {
        let wanted =
            ServerName::try_from(name).map_err(|_| Fault::Name { wanted: name.to_owned(), has: Vec::new() })?;
        self.leaf().verify_is_valid_for_subject_name(&wanted).map_err(|error| Fault::from(&error))
    }

    fn leaf(&self) -> EndEntityCert<'_> {
        EndEntityCert::try_from(&self.certified.cert[0]).expect("`parse` has read it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";

    fn count(text: String) -> Result<usize, Error> {
        Ok(revocation_lists(&Content { file: File::new("key", "a.pem"), text })?.len())
    }

    #[test]
    fn sections_are_found_however_files_were_joined() {
        for between in ["", " ", "\r\n", "\r", "\n  ", "subject=a\n"] {
            assert_eq!(count([ONE.trim(), between, ONE].concat()), Ok(2), "{between:?}");
        }
    }

    #[test]
    fn a_section_that_is_commented_out_does_not_count() {
        let comment: String = ONE.lines().map(|line| format!("# {line}\n")).collect();
        assert_eq!(count([ONE, &comment, ONE].concat()), Ok(2));
    }

    #[test]
    fn a_damaged_section_is_refused_wherever_it_is() {
        for damaged in [&ONE[..27], &ONE[1..], &format!("#{ONE}"), &ONE.replace("END X", "END Y")] {
            for parts in [[ONE, damaged], [damaged, ONE]] {
                assert!(count(parts.concat()).is_err_and(|error| error.why.contains("incomplete")), "{parts:?}");
            }
        }
    }
}
