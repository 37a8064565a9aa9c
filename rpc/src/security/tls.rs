//! rustls configurations from PEM files.

use super::files::{Content, File, Watched};
use super::{Error, SecuritySettings};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;

const CERT_FILE: &str = "tls.cert_file";
pub(super) const KEY_FILE: &str = "tls.key_file";
const CA_FILE: &str = "tls.ca_file";

/// Both sides of TLS. Sessions are not resumed, so every connection verifies certificates.
pub(super) struct Tls {
    /// Present with a certificate.
    pub(super) server: Option<Arc<ServerConfig>>,
    /// Present with a certificate authority.
    pub(super) client: Option<Arc<ClientConfig>>,
}

impl Tls {
    /// `None` if the settings name no TLS file.
    pub(super) fn watch(settings: &SecuritySettings) -> Result<Option<Watched<Self>>, Error> {
        check(settings)?;
        let paths = [(CERT_FILE, &settings.cert_file), (KEY_FILE, &settings.key_file), (CA_FILE, &settings.ca_file)];
        let files: Vec<_> = paths.into_iter().filter_map(|(key, path)| File::named(key, path.as_deref())).collect();
        if files.is_empty() {
            return Ok(None);
        }
        let verify_clients = settings.require_client_cert;
        Watched::new(files, Box::new(move |contents| Self::parse(contents, verify_clients))).map(Some)
    }

    fn parse(contents: &[Content], verify_clients: bool) -> Result<Self, Error> {
        let find = |key| contents.iter().find(|content| content.file.key == key);
        let roots = find(CA_FILE).map(roots).transpose()?;
        let identity = find(CERT_FILE).zip(find(KEY_FILE)).map(|(cert, key)| identity(cert, key)).transpose()?;
        let client_roots = roots.clone().filter(|_| verify_clients);
        Ok(Self {
            server: identity.clone().map(|identity| server(identity, client_roots)).transpose()?,
            client: roots.map(|roots| client(roots, identity)),
        })
    }
}

/// Refuses a setting that would have no effect without another.
fn check(settings: &SecuritySettings) -> Result<(), Error> {
    let cert = (CERT_FILE, settings.cert_file.is_some());
    let key = (KEY_FILE, settings.key_file.is_some());
    let ca = (CA_FILE, settings.ca_file.is_some());
    let client_auth = ("tls.client_auth", settings.require_client_cert);
    let server_name = ("tls.server_name", settings.server_name.is_some());
    for pair in [(cert, key), (key, cert), (client_auth, cert), (client_auth, ca), (server_name, ca)] {
        if let ((set, true), (needed, false)) = pair {
            return Err(Error::new(needed, format!("not set, but {set} needs it")));
        }
    }
    match settings.server_name.as_deref().filter(|name| ServerName::try_from(*name).is_err()) {
        Some(name) => Err(Error::new(server_name.0, format!("{name:?} is not a DNS name or an IP address"))),
        None => Ok(()),
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

// The PEM parser's errors can quote the file, which may hold a key, so they are not passed on.
fn certificates(Content { file, bytes }: &Content) -> Result<Vec<CertificateDer<'static>>, Error> {
    let parsed = CertificateDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>();
    parsed.ok().filter(|all| !all.is_empty()).ok_or_else(|| file.error("is not a list of PEM certificates"))
}

fn roots(ca: &Content) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca)? {
        roots.add(certificate).map_err(|error| ca.file.error(format_args!("has an invalid certificate: {error}")))?;
    }
    Ok(Arc::new(roots))
}

fn identity(cert: &Content, key: &Content) -> Result<Arc<SingleCertAndKey>, Error> {
    let chain = certificates(cert)?;
    let der = PrivateKeyDer::from_pem_slice(&key.bytes);
    let der = der.map_err(|_| key.file.error("holds no unencrypted private key in PEM"))?;
    let certified = CertifiedKey::from_der(chain, der, &provider())
        .map_err(|error| key.file.error(format_args!("cannot be used with {CERT_FILE}: {error}")))?;
    Ok(Arc::new(certified.into()))
}

fn server(identity: Arc<SingleCertAndKey>, clients: Option<Arc<RootCertStore>>) -> Result<Arc<ServerConfig>, Error> {
    let verifier = match clients {
        // The handshake refuses an invalid certificate. Each route refuses a missing one: health probes have none.
        Some(roots) => WebPkiClientVerifier::builder_with_provider(roots, provider())
            .allow_unauthenticated()
            .build()
            .map_err(|error| Error::new(CA_FILE, error))?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn client(roots: Arc<RootCertStore>, identity: Option<Arc<SingleCertAndKey>>) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Arc::new(config)
}
