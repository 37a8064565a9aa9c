//! Certificate revocation lists. They are read here because webpki refuses version 1, which `openssl ca` makes by
//! default.

use super::refusal::Refusal;
use super::x509::{Certificate, Signed, unix_time};
use leasehold_credentials::{File, revocation_lists};
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use std::path::Path;
use x509_parser::extensions::KeyUsage;
use x509_parser::parse_x509_crl;
use x509_parser::revocation_list::CertificateRevocationList;

/// The most lists in `sslcrldir`.
const MAX_FILES: usize = 256;

/// Whether `issuer` has signed `list`, and it is current.
fn counts(list: &CertificateRevocationList<'_>, issuer: &Certificate<'_>, now: UnixTime) -> bool {
    let signed = Signed {
        data: list.tbs_cert_list.as_ref(),
        algorithm: &list.signature_algorithm,
        signature: list.signature_value.as_ref(),
    };
    let is_current = unix_time(list.last_update()) <= now && list.next_update().is_none_or(|it| now <= unix_time(it));
    list.issuer().as_raw() == issuer.subject && is_current && signed.is_signed_by(issuer)
}

/// The lists of `sslcrl` and `sslcrldir`.
#[derive(Default)]
pub(super) struct RevocationLists(Vec<CertificateRevocationListDer<'static>>);

impl RevocationLists {
    pub fn add_file(&mut self, file: &File) -> Result<(), String> {
        let invalid = || file.error("is not a list of revoked certificates in PEM; write it with `openssl crl`");
        let lists = revocation_lists(&file.read()?)?;
        if lists.is_empty() {
            return Err(invalid().into());
        }

        for der in &lists {
            let (_, list) = parse_x509_crl(der).map_err(|_| invalid())?;
            // A critical extension limits the list to some certificates, or to the changes since another list.
            if list.extensions().iter().any(|it| it.critical) {
                return Err(file.error("has a partial or a delta list; use the authority's complete list").into());
            }
        }
        self.0.extend(lists);
        Ok(())
    }

    /// Adds the files that `openssl rehash` has named, such as `9d66eef0.r0`. `key` is the setting that names `folder`.
    pub fn add_folder(&mut self, key: &'static str, folder: &Path) -> Result<(), String> {
        let error = |why: String| File::new(key, folder).error(why);
        let unreadable = |why| error(format!("cannot be read: {why}"));

        let mut paths = Vec::new();
        for entry in folder.read_dir().map_err(unreadable)? {
            let path = entry.map_err(unreadable)?.path();
            let number = path.extension().and_then(|it| it.to_str()?.strip_prefix('r'));
            if number.is_some_and(|it| it.parse::<u32>().is_ok()) {
                paths.push(path);
            }
        }
        if !(1..=MAX_FILES).contains(&paths.len()) {
            return Err(error(format!("must have 1 to {MAX_FILES} revocation lists, named by `openssl rehash`")).into());
        }

        paths.iter().try_for_each(|path| self.add_file(&File::new(key, path)))
    }

    /// Succeeds if `issuer` has signed a current list, and no such list names `certificate`.
    pub fn check(&self, certificate: &Certificate<'_>, issuer: &Certificate<'_>, now: UnixTime) -> Result<(), Refusal> {
        let parsed = self.0.iter().flat_map(|der| parse_x509_crl(der)).map(|(_, list)| list);
        let lists: Vec<_> = parsed.filter(|list| counts(list, issuer, now)).collect();
        if lists.is_empty() || !issuer.allows(KeyUsage::crl_sign) {
            return Err(Refusal::NoCurrentList(issuer.label()));
        }

        let mut revoked = lists.iter().flat_map(|list| list.iter_revoked_certificates());
        if revoked.any(|it| it.raw_serial() == certificate.parsed.raw_serial()) {
            return Err(Refusal::Revoked(certificate.label()));
        }
        Ok(())
    }
}
