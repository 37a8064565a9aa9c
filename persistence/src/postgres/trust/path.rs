//! Finds a path from a server's certificate to a root.
//!
//! webpki builds the path, and checks its signatures and name constraints. This module adds what libpq checks beyond
//! that, above all on the root. It also accepts two kinds of certificates that webpki refuses: version 1, and CA:TRUE.

use super::refusal::Refusal;
use super::revocation::RevocationLists;
use super::x509::{Certificate, SERVES, SIGNS_CERTIFICATES};
use leasehold_credentials::{Fault, Usage};
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

/// The search for a path from one server's certificate.
pub(super) struct Search<'a> {
    pub server: &'a Certificate<'a>,
    /// The certificates that the server has sent after its own.
    pub sent: &'a [CertificateDer<'a>],
    pub lists: Option<&'a RevocationLists>,
    pub now: UnixTime,
}

impl Search<'_> {
    /// Succeeds if a valid path ends at a root in `trusted`. The other certificates in `trusted` can only be
    /// intermediates.
    pub fn run(&self, trusted: &[CertificateDer<'_>]) -> Result<(), Refusal> {
        let server = self.server;
        check_alone(server, self.now)?;
        if !server.allows(SERVES) || server.extensions.has_other_type {
            return Err(Fault::Usage(Usage::Server).into());
        }

        let trusted = trusted.iter().filter_map(|der| Certificate::parse(der));
        let (roots, listed): (Vec<_>, Vec<_>) = trusted.partition(Certificate::is_own_issuer);
        if roots.iter().any(|root| root.der == server.der) && !names_another_key(server) {
            return self.check_revocation(&[server]);
        }

        let sent: Vec<_> = self.sent.iter().filter_map(|der| Certificate::parse(der)).collect();
        let steps: Vec<_> = sent.iter().chain(&listed).collect();
        let mut refusal = Refusal::UNTRUSTED;
        for root in &roots {
            match self.check_under(root, &steps) {
                Ok(()) => return Ok(()),
                Err(found) if refusal == Refusal::UNTRUSTED => refusal = found,
                Err(_) => {}
            }
        }

        // If the path ends at a trusted intermediate, say that its root is missing.
        let is_issuer = |it: &&Certificate<'_>| sent.iter().chain([server]).any(|signed| signed.issuer == it.subject);
        match listed.iter().find(is_issuer) {
            Some(last) if refusal == Refusal::UNTRUSTED => Err(Refusal::NoRoot(last.label())),
            Some(_) | None => Err(refusal),
        }
    }

    /// Builds a path to `root` out of `steps`, and checks it.
    fn check_under(&self, root: &Certificate<'_>, steps: &[&Certificate<'_>]) -> Result<(), Refusal> {
        let server = self.server;
        if !steps.iter().chain([&server]).any(|it| it.issuer == root.subject) {
            return Err(Refusal::UNTRUSTED);
        }

        // webpki refuses these two kinds of certificates, so they are accepted only if the root has signed them
        // directly.
        if !server.is_version_3 || server.extensions.is_authority == Some(true) {
            if server.issuer != root.subject || root.extensions.constrains_names {
                return Err(if server.is_own_issuer() { Refusal::UNTRUSTED } else { Refusal::NeedsDirectRoot });
            }
            if !server.signed.has_known_algorithm() {
                return Err(Refusal::Algorithm);
            }
            if !server.signed.is_signed_by(&root.key) {
                return Err(Refusal::UNTRUSTED);
            }
            return self.check_path(&[server, root]);
        }

        let root_der = CertificateDer::from(root.der);
        let anchors = [anchor_from_trusted_cert(&root_der)?];
        let server_der = CertificateDer::from(server.der);
        let end = EndEntityCert::try_from(&server_der)?;
        let between: Vec<_> = steps.iter().map(|it| CertificateDer::from(it.der)).collect();
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        let usage = KeyUsage::server_auth();
        let found = end.verify_for_usage(algorithms, &anchors, &between, self.now, usage, None, None)?;

        let mut path = vec![server];
        for used in found.intermediate_certificates() {
            path.extend(steps.iter().find(|step| *step.der == *used.der()));
        }
        path.push(root);
        self.check_path(&path)
    }

    /// Makes libpq's further checks on `path`, in which each certificate is signed by the next.
    fn check_path(&self, path: &[&Certificate<'_>]) -> Result<(), Refusal> {
        let server = self.server;
        let authorities = &path[1..];
        for (intermediates, authority) in authorities.iter().enumerate() {
            check_alone(authority, self.now).map_err(|fault| Refusal::Authority(authority.label(), fault))?;
            if !may_sign(authority, intermediates) {
                return Err(Refusal::NoAuthority(authority.label()));
            }
        }

        let has_issuers_key = server.key.encoded == authorities[0].key.encoded;
        if server.is_own_issuer() && (has_issuers_key || !server.extensions.identifies_issuer_key) {
            return Err(Refusal::NamedAsIssuer);
        }

        // webpki applies name constraints only to alternative names.
        let is_constrained = authorities.iter().any(|it| it.extensions.constrains_names);
        let has_domain = server.common_name().is_some_and(|name| name.contains(&b'.'));
        if is_constrained && has_domain && server.extensions.dns_names.is_empty() {
            return Err(Refusal::NeedsAlternativeName);
        }

        self.check_revocation(path)
    }

    fn check_revocation(&self, path: &[&Certificate<'_>]) -> Result<(), Refusal> {
        let Some(lists) = self.lists else { return Ok(()) };
        for (index, certificate) in path.iter().enumerate() {
            let issuer = path.get(index + 1).unwrap_or(certificate);
            lists.check(certificate, issuer, self.now)?;
        }
        Ok(())
    }
}

/// Whether a certificate that looks self-signed was really signed by another key. libpq detects this by the authority
/// key identifier, so only a certificate with that extension counts.
fn names_another_key(certificate: &Certificate<'_>) -> bool {
    let Certificate { signed, key, extensions, .. } = certificate;
    extensions.identifies_issuer_key && signed.has_known_algorithm() && !signed.is_signed_by(key)
}

/// The checks that every certificate of a path must pass by itself.
fn check_alone(certificate: &Certificate<'_>, now: UnixTime) -> Result<(), Fault> {
    if now < certificate.not_before {
        return Err(Fault::NotYetValid(certificate.not_before));
    }
    if now > certificate.not_after {
        return Err(Fault::Expired(certificate.not_after));
    }
    if certificate.extensions.excludes_servers {
        return Err(Fault::Usage(Usage::Server));
    }
    if certificate.extensions.has_unknown_critical {
        return Err(Fault::Invalid("it has an unknown critical extension".to_owned()));
    }
    Ok(())
}

/// Whether `authority` may sign certificates in a path that has this many `intermediates` between it and the server's
/// certificate.
fn may_sign(authority: &Certificate<'_>, intermediates: usize) -> bool {
    let extensions = &authority.extensions;
    // Only a root can lack basic constraints, because webpki demands them of the others.
    let is_old_root = !authority.is_version_3 || extensions.key_usage.is_some();

    extensions.is_authority.unwrap_or(is_old_root)
        && authority.allows(SIGNS_CERTIFICATES)
        && extensions.max_intermediates.is_none_or(|max| intermediates <= usize::from(max))
}
