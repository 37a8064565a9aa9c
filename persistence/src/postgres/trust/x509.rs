//! The fields of a certificate that libpq checks. webpki hides them, and does not read version 1 at all.

use super::der::{IDENTIFIER, INTEGER, OCTET_STRING, Reader, SEQUENCE, SET};
use rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime};

/// The tags of a certificate's optional fields, and of the kinds of alternative names.
const VERSION: u8 = 0xa0;
const ISSUER_ID: u8 = 0x81;
const SUBJECT_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// Object identifiers.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const POLICIES: &[u8] = &[0x55, 29, 32];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 29, 35];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];

/// Bits of the key usage. A server needs one of digitalSignature, keyEncipherment and keyAgreement.
pub(super) const SERVES: u8 = 0xa8;
pub(super) const SIGNS_CERTIFICATES: u8 = 0x04;
pub(super) const SIGNS_LISTS: u8 = 0x02;
/// The bit of the Netscape certificate type that marks a server.
const NETSCAPE_SERVER: u8 = 0x40;

pub(super) type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The envelope of a certificate or a revocation list.
pub(super) struct Signed<'a> {
    data: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut parts = Reader(der).sequence()?;
        Some(Self { data: parts.element()?.encoded, algorithm: parts.take(SEQUENCE)?, signature: parts.bits()? })
    }

    /// The fields that the signature covers.
    pub fn fields(&self) -> Option<Reader<'a>> {
        Reader(self.data).sequence()
    }

    /// The supported algorithms that can have made its signature. They differ in the kind of key.
    fn algorithms(&self) -> impl Iterator<Item = Algorithm> {
        let known = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        known.iter().copied().filter(|it| it.signature_alg_id().as_ref() == self.algorithm)
    }

    pub fn has_known_algorithm(&self) -> bool {
        self.algorithms().next().is_some()
    }

    pub fn is_signed_by(&self, key: &PublicKey<'_>) -> bool {
        self.algorithms().any(|algorithm| key.verifies(algorithm, self.data, self.signature))
    }
}

pub(super) struct PublicKey<'a> {
    /// The whole `SubjectPublicKeyInfo`.
    pub encoded: &'a [u8],
    algorithm: &'a [u8],
    bits: &'a [u8],
}

impl<'a> PublicKey<'a> {
    fn parse(encoded: &'a [u8]) -> Option<Self> {
        let mut parts = Reader(encoded).sequence()?;
        Some(Self { encoded, algorithm: parts.take(SEQUENCE)?, bits: parts.bits()? })
    }

    pub fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        algorithm.public_key_alg_id().as_ref() == self.algorithm
            && algorithm.verify_signature(self.bits, message, signature).is_ok()
    }
}

/// One extension of a certificate or a revocation list.
pub(super) struct Extension<'a> {
    id: &'a [u8],
    pub is_critical: bool,
    value: Reader<'a>,
}

impl<'a> Extension<'a> {
    /// Reads a sequence of them. An empty `der` has none.
    pub fn parse_all(der: &'a [u8]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        if der.is_empty() {
            return Some(all);
        }

        let mut list = Reader(der).sequence()?;
        while !list.is_empty() {
            let mut parts = list.sequence()?;
            let id = parts.take(IDENTIFIER)?;
            let is_critical = parts.flag();
            all.push(Self { id, is_critical, value: Reader(parts.take(OCTET_STRING)?) });
        }
        Some(all)
    }
}

/// What the extensions of a certificate say. The default is that of a certificate without any.
#[derive(Default)]
pub(super) struct Extensions<'a> {
    /// `None` without basic constraints.
    pub is_authority: Option<bool>,
    /// How many intermediate certificates may come between this one and a server's.
    pub max_intermediates: Option<u8>,
    pub key_usage: Option<u8>,
    /// Whether there is an extended key usage, and it lacks serverAuth.
    pub excludes_servers: bool,
    /// Whether there is a Netscape type, and it is not a server's.
    pub has_other_type: bool,
    pub dns_names: Vec<&'a [u8]>,
    pub addresses: Vec<&'a [u8]>,
    pub constrains_names: bool,
    pub identifies_issuer_key: bool,
    pub has_unknown_critical: bool,
}

impl<'a> Extensions<'a> {
    fn add(&mut self, Extension { id, is_critical, mut value }: Extension<'a>) -> Option<()> {
        match id {
            BASIC_CONSTRAINTS => {
                let mut parts = value.sequence()?;
                self.is_authority = Some(parts.flag());
                if let Some(&[max]) = parts.take(INTEGER) {
                    self.max_intermediates = Some(max);
                }
            }
            EXTENDED_KEY_USAGE => {
                let mut usages = value.sequence()?;
                self.excludes_servers = !std::iter::from_fn(|| usages.take(IDENTIFIER)).any(|it| it == SERVER_AUTH);
            }
            ALTERNATIVE_NAMES => {
                let mut names = value.sequence()?;
                while !names.is_empty() {
                    let name = names.element()?;
                    match name.tag {
                        DNS_NAME => self.dns_names.push(name.content),
                        IP_ADDRESS => self.addresses.push(name.content),
                        _ => {}
                    }
                }
            }
            KEY_USAGE => self.key_usage = Some(*value.bits()?.first()?),
            NETSCAPE_TYPE => self.has_other_type = value.bits()?.first()? & NETSCAPE_SERVER == 0,
            NAME_CONSTRAINTS => self.constrains_names = true,
            AUTHORITY_KEY_ID => self.identifies_issuer_key = true,
            // libpq asks for no policy.
            POLICIES => {}
            _ => self.has_unknown_critical |= is_critical,
        }
        Some(())
    }
}

/// An X.509 certificate of any version.
pub(crate) struct Certificate<'a> {
    pub(super) der: &'a [u8],
    pub(super) signed: Signed<'a>,
    pub(super) is_version_3: bool,
    pub(super) serial: &'a [u8],
    pub(super) issuer: &'a [u8],
    pub(super) not_before: UnixTime,
    pub(super) not_after: UnixTime,
    pub(super) subject: &'a [u8],
    pub(super) key: PublicKey<'a>,
    pub(super) extensions: Extensions<'a>,
}

impl<'a> Certificate<'a> {
    /// `None` if it is malformed.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let mut fields = signed.fields()?;
        let is_version_3 = fields.take(VERSION).is_some_and(|version| version == [INTEGER, 1, 2]);
        let serial = fields.take(INTEGER)?;
        let _algorithm = fields.take(SEQUENCE)?;
        let issuer = fields.take(SEQUENCE)?;
        let mut validity = fields.sequence()?;
        let not_before = validity.time()?;
        let not_after = validity.time()?;
        let subject = fields.take(SEQUENCE)?;
        let key = PublicKey::parse(fields.element()?.encoded)?;
        fields.take(ISSUER_ID);
        fields.take(SUBJECT_ID);

        let mut extensions = Extensions::default();
        for extension in Extension::parse_all(fields.take(EXTENSIONS).unwrap_or_default())? {
            extensions.add(extension)?;
        }
        if !fields.is_empty() {
            return None;
        }

        Some(Self { der, signed, is_version_3, serial, issuer, not_before, not_after, subject, key, extensions })
    }

    /// The object identifier of its signature's algorithm.
    pub fn signature_algorithm(&self) -> Option<&'a [u8]> {
        Reader(self.signed.algorithm).take(IDENTIFIER)
    }

    pub(super) fn is_own_issuer(&self) -> bool {
        self.issuer == self.subject
    }

    /// Whether its key may be used in one of these ways.
    pub(super) fn allows(&self, usages: u8) -> bool {
        self.extensions.key_usage.is_none_or(|allowed| allowed & usages != 0)
    }

    /// The first common name of its subject.
    pub(super) fn common_name(&self) -> Option<&'a [u8]> {
        let mut parts = Reader(self.subject);
        while let Some(mut attributes) = parts.take(SET).map(Reader) {
            while let Some(mut attribute) = attributes.sequence() {
                if attribute.take(IDENTIFIER)? == COMMON_NAME {
                    return Some(attribute.element()?.content);
                }
            }
        }
        None
    }

    /// Its common name in quotes, for errors.
    pub(super) fn label(&self) -> String {
        format!("{:?}", String::from_utf8_lossy(self.common_name().unwrap_or_default()))
    }
}
