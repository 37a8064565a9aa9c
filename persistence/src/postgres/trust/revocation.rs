//! Certificate revocation lists. They are read here because webpki refuses version 1, which `openssl ca` makes by
//! default.

use super::der::{INTEGER, Reader, SEQUENCE};
use super::refusal::Refusal;
use super::x509::{Certificate, Extension, SIGNS_LISTS, Signed};
use leasehold_credentials::File;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use std::path::Path;

/// The tag of a list's extensions.
const EXTENSIONS: u8 = 0xa0;
/// The most lists in `sslcrldir`.
const MAX_FILES: usize = 256;

struct List<'a> {
    signed: Signed<'a>,
    issuer: &'a [u8],
    this_update: UnixTime,
    next_update: Option<UnixTime>,
    serials: Vec<&'a [u8]>,
    /// A critical extension limits the list to some certificates, or to the changes since another list.
    has_critical_extension: bool,
}

impl<'a> List<'a> {
    fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let mut fields = signed.fields()?;
        let _version = fields.take(INTEGER);
        let _algorithm = fields.take(SEQUENCE)?;
        let issuer = fields.take(SEQUENCE)?;
        let this_update = fields.time()?;
        let next_update = fields.time();

        let mut entries = fields.sequence().unwrap_or(Reader(&[]));
        let mut serials = Vec::new();
        while !entries.is_empty() {
            serials.push(entries.sequence()?.take(INTEGER)?);
        }

        let extensions = Extension::parse_all(fields.take(EXTENSIONS).unwrap_or_default())?;
        let has_critical_extension = extensions.iter().any(|it| it.is_critical);
        Some(Self { signed, issuer, this_update, next_update, serials, has_critical_extension })
    }

    fn is_current(&self, now: UnixTime) -> bool {
        self.this_update <= now && self.next_update.is_none_or(|next| now <= next)
    }
}

/// The lists of `sslcrl` and `sslcrldir`.
#[derive(Default)]
pub(super) struct RevocationLists(Vec<CertificateRevocationListDer<'static>>);

impl RevocationLists {
    pub fn add_file(&mut self, file: &File) -> Result<(), String> {
        let invalid = || file.error("is not a list of revoked certificates in PEM; write it with `openssl crl`");
        let content = file.read()?;
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(content.text.as_bytes()).collect();
        let lists = lists.ok().filter(|lists| !lists.is_empty()).ok_or_else(invalid)?;

        for der in &lists {
            if List::parse(der).ok_or_else(invalid)?.has_critical_extension {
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
        let counts = |list: &List<'_>| {
            list.issuer == issuer.subject && list.is_current(now) && list.signed.is_signed_by(&issuer.key)
        };
        let lists: Vec<_> = self.0.iter().filter_map(|der| List::parse(der)).filter(counts).collect();

        if lists.is_empty() || !issuer.allows(SIGNS_LISTS) {
            return Err(Refusal::NoCurrentList(issuer.label()));
        }
        if lists.iter().any(|list| list.serials.contains(&certificate.serial)) {
            return Err(Refusal::Revoked(certificate.label()));
        }
        Ok(())
    }
}
