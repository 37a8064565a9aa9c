//! A small certificate authority, behind `shard-manager tls` and `shard-manager dev --tls`.
//!
//! A folder holds the authority as `ca.pem` and `ca.key`, and each certificate as `NAME.pem` and `NAME.key`.

use crate::cli::{Exit, Failure};
use leasehold_rpc::security::SecuritySettings;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use xxhash_rust::xxh3::xxh3_64;

/// The name of the authority's files.
pub(crate) const CA: &str = "ca";

/// A validity that ends `days` from now. It begins an hour ago, to allow for clocks that are behind.
#[must_use]
pub fn valid_for(days: u16) -> Range<SystemTime> {
    let now = SystemTime::now();
    now - Duration::from_hours(1)..now + Duration::from_hours(24 * u64::from(days))
}

/// The certificate file and the key file of `name`.
pub(crate) fn files(folder: &Path, name: &str) -> [PathBuf; 2] {
    ["pem", "key"].map(|extension| folder.join(format!("{name}.{extension}")))
}

/// Signs certificates.
pub struct Authority {
    folder: PathBuf,
    key: KeyPair,
}

impl Authority {
    /// Makes a new authority in `folder`, replacing one that is there.
    ///
    /// # Errors
    /// Names the file that cannot be written.
    pub fn create(folder: &Path, validity: Range<SystemTime>) -> Result<Self, Failure> {
        let authority = Self { folder: folder.to_owned(), key: KeyPair::generate().map_err(failed)? };
        let params = with_validity(authority_params(&authority.key), validity);
        let certificate = params.self_signed(&authority.key).map_err(failed)?;
        authority.save(CA, &certificate, &authority.key)?;
        Ok(authority)
    }

    /// Opens the authority that [`Authority::create`] made in `folder`.
    ///
    /// # Errors
    /// Exit code 78 if there is none.
    pub fn open(folder: &Path) -> Result<Self, Failure> {
        let [cert_file, key_file] = files(folder, CA);
        let unusable = |file: &Path, why: &str| {
            let advice = "`shard-manager tls ca` makes an authority";
            Failure::new(Exit::BadConfiguration, format!("{}: {why}; {advice}", file.display()))
        };
        let read = |file: &Path| std::fs::read_to_string(file).map_err(|error| unusable(file, &error.to_string()));

        let key = KeyPair::from_pem(&read(&key_file)?).map_err(|_| unusable(&key_file, "not a PKCS #8 key in PEM"))?;
        let authority = Self { folder: folder.to_owned(), key };

        // `create` derives the authority's name from its key. So if no certificate in the file contains that name, the
        // file was not made by `create` for this key.
        let pem = read(&cert_file)?;
        let name = authority_name(&authority.key);
        let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
        if !certificates.any(|der| der.windows(name.len()).any(|bytes| bytes == name.as_bytes())) {
            return Err(unusable(&cert_file, "made by another tool, or for another key"));
        }
        Ok(authority)
    }

    /// Writes a certificate that is valid both as a client certificate and for a server at `hosts`. Without `hosts`, it
    /// is only a client certificate. Returns the settings for mutual TLS.
    ///
    /// # Errors
    /// Exit code 64 for an invalid name or host, 1 for a file that cannot be written.
    pub fn issue(&self, name: &str, hosts: &[&str], validity: Range<SystemTime>) -> Result<SecuritySettings, Failure> {
        check(name, hosts)?;

        let params = with_validity(holder_params(name, hosts)?, validity);
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &issuer(&self.key)).map_err(failed)?;
        self.save(name, &certificate, &key)?;

        let [cert_file, key_file] = files(&self.folder, name);
        let [ca_file, _] = files(&self.folder, CA);
        let mut settings = SecuritySettings::default();
        settings.cert_file = Some(cert_file);
        settings.key_file = Some(key_file);
        settings.ca_file = Some(ca_file);
        settings.require_client_cert = true;
        Ok(settings)
    }

    fn save(&self, name: &str, certificate: &rcgen::Certificate, key: &KeyPair) -> Result<(), Failure> {
        let [cert_file, key_file] = files(&self.folder, name);
        write_private(&key_file, &key.serialize_pem())?;
        write_private(&cert_file, &certificate.pem())
    }
}

/// The name of the authority that has `key`. Two authorities in one `tls.ca_file` must have different names.
fn authority_name(key: &KeyPair) -> String {
    format!("Leasehold CA {:016x}", xxh3_64(key.public_key_raw()))
}

pub(crate) fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, authority_name(key));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// The authority that has `key`, for signing.
pub(crate) fn issuer(key: &KeyPair) -> Issuer<'static, &KeyPair> {
    Issuer::new(authority_params(key), key)
}

/// Describes the certificate of a client, which is also that of a server at `hosts`.
pub(crate) fn holder_params(name: &str, hosts: &[impl AsRef<str>]) -> Result<CertificateParams, Failure> {
    let names = Vec::from_iter(hosts.iter().map(|host| host.as_ref().to_owned()));
    let mut params = CertificateParams::new(names).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = if hosts.is_empty() { vec![ClientAuth] } else { vec![ServerAuth, ClientAuth] };
    Ok(params)
}

fn check(name: &str, hosts: &[&str]) -> Result<(), Failure> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name == CA || !(1..=64).contains(&name.len()) || !name.chars().all(allowed) {
        let expected = "1 to 64 of letters, digits, '.', '_', '-', other than \"ca\"";
        return Err(Failure::new(Exit::Usage, format!("NAME {name:?} is not accepted; expected {expected}")));
    }

    let is_valid = |host: &str| ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok();
    if let Some(host) = hosts.iter().find(|host| !is_valid(host)) {
        let expected = "a DNS name or an IP address, without a port";
        return Err(Failure::new(Exit::Usage, format!("HOST {host:?} is not accepted; expected {expected}")));
    }
    Ok(())
}

fn with_validity(mut params: CertificateParams, validity: Range<SystemTime>) -> CertificateParams {
    let date = |time: SystemTime| date_time_ymd(1970, 1, 1) + time.duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_before = date(validity.start);
    params.not_after = date(validity.end);
    params
}

pub(crate) fn failed(error: rcgen::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot make a certificate: {error}"))
}

/// Replaces `file` in one step, with mode 0600: a process that reloads it never sees half of it.
pub(crate) fn write_private(file: &Path, text: &str) -> Result<(), Failure> {
    let write = || {
        let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        std::fs::create_dir_all(folder)?;
        let mut temporary = tempfile::NamedTempFile::new_in(folder)?;
        temporary.write_all(text.as_bytes())?;
        temporary.as_file().sync_all()?;
        temporary.persist(file).map(drop).map_err(|failed| failed.error)
    };
    write().map_err(|error| Failure::new(Exit::Failed, format!("cannot write {}: {error}", file.display())))
}

/// 256 random bits in hexadecimal.
pub(crate) fn random_token() -> String {
    // `rand::random` is a cryptographic generator, seeded by the operating system.
    let [high, low]: [u128; 2] = rand::random();
    format!("{high:032x}{low:032x}")
}
