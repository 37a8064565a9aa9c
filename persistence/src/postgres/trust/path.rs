//! Finds a path from a server's certificate to an anchor.
//!
//! webpki builds the path, and checks its signatures and name constraints. This module adds what libpq checks beyond
//! that, above all on the anchor. It also accepts two kinds of certificates that webpki refuses: version 1, and CA:TRUE.

use super::refusal::Refusal;
use super::revocation::RevocationLists;
use super::x509::{Certificate, unix_time};
use leasehold_credentials::{Fault, Usage};
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, anchor_from_trusted_cert};
use x509_parser::extensions::KeyUsage;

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
        let serves = |usage: &KeyUsage| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement();
        if !server.allows(serves) || server.extensions.has_other_type {
            return Err(Fault::Usage(Usage::Server).into());
        }

        let (roots, listed): (Vec<_>, Vec<_>) = parse_all(trusted).into_iter().partition(Certificate::is_own_issuer);
        if roots.iter().any(|root| root.der == server.der) && !names_another_key(server) {
            return self.check_revocation(&[server]);
        }

        let sent = parse_all(self.sent);
        let steps: Vec<_> = sent.iter().chain(&listed).collect();
        let Err(refusal) = self.check_under_any(&roots, &steps) else { return Ok(()) };

        // If the path ends at a trusted intermediate, say that its root is missing.
        let is_issuer = |it: &&Certificate<'_>| sent.iter().chain([server]).any(|signed| signed.issuer == it.subject);
        match listed.iter().find(is_issuer) {
            Some(last) if refusal == Refusal::UNTRUSTED => Err(Refusal::NoRoot(last.label())),
            Some(_) | None => Err(refusal),
        }
    }

    /// As [`Self::run`], but a path may also end at an intermediate authority in `trusted` whose root is missing.
    ///
    /// With revocation lists, the root is still needed. Only its key can verify the list that would revoke the
    /// intermediate authority.
    pub fn run_with_intermediates(&self, trusted: &[CertificateDer<'_>]) -> Result<(), Refusal> {
        let by_roots = self.run(trusted);
        if !matches!(by_roots, Err(Refusal::NoRoot(_))) || self.lists.is_some() {
            return by_roots;
        }

        let mut intermediates = parse_all(trusted);
        intermediates.retain(|it| !it.is_own_issuer());
        let sent = parse_all(self.sent);
        self.check_under_any(&intermediates, &Vec::from_iter(&sent))
    }

    /// Succeeds if there is a valid path to one of `anchors`. Otherwise it returns the first refusal that says more
    /// than that the certificate is not trusted.
    fn check_under_any(&self, anchors: &[Certificate<'_>], steps: &[&Certificate<'_>]) -> Result<(), Refusal> {
        let mut refusal = Refusal::UNTRUSTED;
        for anchor in anchors {
            match self.check_under(anchor, steps) {
                Ok(()) => return Ok(()),
                Err(found) if refusal == Refusal::UNTRUSTED => refusal = found,
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    /// Builds a path to `anchor` out of `steps`, and checks it.
    fn check_under(&self, anchor: &Certificate<'_>, steps: &[&Certificate<'_>]) -> Result<(), Refusal> {
        let server = self.server;
        if !steps.iter().chain([&server]).any(|it| it.issuer == anchor.subject) {
            return Err(Refusal::UNTRUSTED);
        }

        // webpki refuses these two kinds of certificates, so they are accepted only if the anchor has signed them
        // directly.
        if !server.is_version_3 || server.extensions.is_authority == Some(true) {
            if server.issuer != anchor.subject || anchor.extensions.constrains_names {
                return Err(if server.is_own_issuer() { Refusal::UNTRUSTED } else { Refusal::NeedsDirectRoot });
            }
            if !server.signed().has_known_algorithm() {
                return Err(Refusal::Algorithm);
            }
            if !server.signed().is_signed_by(anchor) {
                return Err(Refusal::UNTRUSTED);
            }
            return self.check_path(&[server, anchor]);
        }

        let anchor_der = CertificateDer::from(anchor.der);
        let anchors = [anchor_from_trusted_cert(&anchor_der)?];
        let server_der = CertificateDer::from(server.der);
        let end = EndEntityCert::try_from(&server_der)?;
        let between: Vec<_> = steps.iter().map(|it| CertificateDer::from(it.der)).collect();
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        let usage = webpki::KeyUsage::server_auth();
        let found = end.verify_for_usage(algorithms, &anchors, &between, self.now, usage, None, None)?;

        let mut path = vec![server];
        for used in found.intermediate_certificates() {
            path.extend(steps.iter().find(|step| *step.der == *used.der()));
        }
        path.push(anchor);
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

        let has_issuers_key = server.key().raw == authorities[0].key().raw;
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

/// Leaves out those that are malformed.
fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates.iter().filter_map(|der| Certificate::parse(der)).collect()
}

/// Whether a certificate that looks self-signed was really signed by another key. libpq detects this by the authority
/// key identifier, so only a certificate with that extension counts.
fn names_another_key(certificate: &Certificate<'_>) -> bool {
    let signed = certificate.signed();
    certificate.extensions.identifies_issuer_key && signed.has_known_algorithm() && !signed.is_signed_by(certificate)
}

/// The checks that every certificate of a path must pass by itself.
fn check_alone(certificate: &Certificate<'_>, now: UnixTime) -> Result<(), Fault> {
    let not_before = unix_time(certificate.parsed.validity.not_before);
    let not_after = unix_time(certificate.parsed.validity.not_after);
    if now < not_before {
        return Err(Fault::NotYetValid(not_before));
    }
    if now > not_after {
        return Err(Fault::Expired(not_after));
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
    // Only a root may lack basic constraints.
    let is_old_root = authority.is_own_issuer() && (!authority.is_version_3 || extensions.key_usage.is_some());

    extensions.is_authority.unwrap_or(is_old_root)
        && authority.allows(KeyUsage::key_cert_sign)
        && extensions.max_intermediates.is_none_or(|max| intermediates <= max as usize)
}
