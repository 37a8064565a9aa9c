//! The fields of a certificate that libpq checks. webpki hides them, and does not read version 1 at all.

use rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime};
use std::time::Duration;
use x509_parser::asn1_rs::{Any, FromDer, Oid, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, KeyUsage, ParsedExtension, X509Extension};
use x509_parser::oid_registry as oid;
use x509_parser::time::ASN1Time;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo, X509Version};

/// The extensions that limit what a certificate is good for. The parser goes on if one of them is malformed.
const LIMITS: [Oid<'static>; 7] = [
    oid::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
    oid::OID_X509_EXT_BASIC_CONSTRAINTS,
    oid::OID_X509_EXT_CERT_TYPE,
    oid::OID_X509_EXT_EXTENDED_KEY_USAGE,
    oid::OID_X509_EXT_KEY_USAGE,
    oid::OID_X509_EXT_NAME_CONSTRAINTS,
    oid::OID_X509_EXT_SUBJECT_ALT_NAME,
];
/// The tag of a DNS name among the alternative names.
const DNS_NAME: Tag = Tag(2);

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// A time before 1970 becomes the start of 1970.
pub(super) fn unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
}

/// Whether `found` is the algorithm that rustls encodes as `known`: an object identifier, and perhaps parameters.
fn is_algorithm(found: &AlgorithmIdentifier<'_>, known: &[u8]) -> bool {
    let Ok((rest, id)) = Oid::from_der(known) else { return false };
    let parameters = Any::from_der(rest).ok().map(|(_, parameters)| parameters);
    *found == AlgorithmIdentifier::new(id, parameters)
}

/// The signature of a certificate or a revocation list, and the data that it covers.
pub(super) struct Signed<'a> {
    pub data: &'a [u8],
    pub algorithm: &'a AlgorithmIdentifier<'a>,
    pub signature: &'a [u8],
}

impl Signed<'_> {
    /// The supported algorithms that can have made its signature. They differ in the kind of key.
    fn algorithms(&self) -> impl Iterator<Item = Algorithm> {
        let known = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        known.iter().copied().filter(|it| is_algorithm(self.algorithm, &it.signature_alg_id()))
    }

    pub fn has_known_algorithm(&self) -> bool {
        self.algorithms().next().is_some()
    }

    pub fn is_signed_by(&self, signer: &Certificate<'_>) -> bool {
        self.algorithms().any(|algorithm| signer.verifies(algorithm, self.data, self.signature))
    }
}

/// What the extensions of a certificate say. The default is that of a certificate without any.
#[derive(Default)]
pub(super) struct Extensions<'a> {
    /// `None` without basic constraints.
    pub is_authority: Option<bool>,
    /// How many intermediate certificates may come between this one and a server's.
    pub max_intermediates: Option<u32>,
    pub key_usage: Option<KeyUsage>,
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

#[allow(clippy::wildcard_enum_match_arm, reason = "libpq looks at few kinds of extensions and names")]
impl<'a> Extensions<'a> {
    fn add(&mut self, extension: &X509Extension<'a>) -> Option<()> {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(constraints) => {
                self.is_authority = Some(constraints.ca);
                self.max_intermediates = constraints.path_len_constraint;
            }
            ParsedExtension::ExtendedKeyUsage(usage) => self.excludes_servers = !usage.server_auth,
            ParsedExtension::SubjectAlternativeName(names) => {
                for name in &names.general_names {
                    match name {
                        GeneralName::DNSName(name) => self.dns_names.push(name.as_bytes()),
                        // A name that is not UTF-8 still keeps the common name from counting.
                        GeneralName::Invalid(DNS_NAME, name) => self.dns_names.push(name),
                        GeneralName::IPAddress(address) => self.addresses.push(address),
                        _ => {}
                    }
                }
            }
            ParsedExtension::KeyUsage(usage) => self.key_usage = Some(*usage),
            ParsedExtension::NSCertType(kind) => self.has_other_type = !kind.ssl_server(),
            ParsedExtension::NameConstraints(_) => self.constrains_names = true,
            ParsedExtension::AuthorityKeyIdentifier(_) => self.identifies_issuer_key = true,
            // libpq asks for no policy.
            ParsedExtension::CertificatePolicies(_) => {}
            _ if LIMITS.contains(&extension.oid) => return None,
            _ => self.has_unknown_critical |= extension.critical,
        }
        Some(())
    }
}

/// An X.509 certificate of any version.
pub(super) struct Certificate<'a> {
    pub der: &'a [u8],
    pub is_version_3: bool,
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    pub extensions: Extensions<'a>,
    pub parsed: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    /// `None` if it is malformed.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let mut extensions = Extensions::default();
        for extension in parsed.extensions() {
            extensions.add(extension)?;
        }

        let is_version_3 = parsed.version == X509Version::V3;
        let issuer = parsed.issuer.as_raw();
        let subject = parsed.subject.as_raw();
        Some(Self { der, is_version_3, issuer, subject, extensions, parsed })
    }

    pub fn signed(&self) -> Signed<'_> {
        Signed {
            data: self.parsed.tbs_certificate.as_ref(),
            algorithm: &self.parsed.signature_algorithm,
            signature: self.parsed.signature_value.as_ref(),
        }
    }

    pub fn key(&self) -> &SubjectPublicKeyInfo<'_> {
        self.parsed.public_key()
    }

    /// Whether its key has made `signature` for `message`.
    pub fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        is_algorithm(&self.key().algorithm, &algorithm.public_key_alg_id())
            && algorithm.verify_signature(self.key().subject_public_key.as_ref(), message, signature).is_ok()
    }

    pub fn is_own_issuer(&self) -> bool {
        self.issuer == self.subject
    }

    /// Whether its key may be used in this way. A certificate without a key usage allows every way.
    pub fn allows(&self, usage: fn(&KeyUsage) -> bool) -> bool {
        self.extensions.key_usage.as_ref().is_none_or(usage)
    }

    /// The first common name of its subject.
    pub fn common_name(&self) -> Option<&'a [u8]> {
        Some(self.parsed.subject.iter_common_name().next()?.attr_value().data)
    }

    /// Its common name in quotes, for errors.
    pub fn label(&self) -> String {
        format!("{:?}", String::from_utf8_lossy(self.common_name().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Certificates;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    fn self_signed(key: &str) -> Vec<u8> {
        CertificateDer::from_pem_file(Certificates::self_signed(key).files().cert).unwrap().to_vec()
    }

    #[test]
    fn a_signature_of_each_supported_kind_is_verified_with_the_signers_key_only() {
        let stranger = self_signed("-newkey ed25519");
        let stranger = Certificate::parse(&stranger).unwrap();
        for key in [
            "-newkey ed25519",
            "-newkey ec -pkeyopt ec_paramgen_curve:P-256",
            "-newkey ec -pkeyopt ec_paramgen_curve:P-384 -sha384",
            "-newkey rsa:2048",
            "-newkey rsa:2048 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest",
        ] {
            let der = self_signed(key);
            let own = Certificate::parse(&der).unwrap();
            assert!(own.signed().is_signed_by(&own) && !own.signed().is_signed_by(&stranger), "{key}");
        }
    }

    #[test]
    fn a_certificate_with_a_malformed_limit_is_malformed() {
        for name in ["keyUsage", "extendedKeyUsage", "nsCertType", "nameConstraints"] {
            let der = self_signed(&format!("-newkey ed25519 -addext {name}=DER:0500"));
            assert!(Certificate::parse(&der).is_none(), "{name}");
        }
        assert!(Certificate::parse(&self_signed("-newkey ed25519 -addext issuerAltName=DER:0500")).is_some());
    }
}
