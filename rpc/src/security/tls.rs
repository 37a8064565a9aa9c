//! Builds the rustls configurations for servers and clients from the PEM files that the settings name.

use super::files::Watched;
use super::{Error, SecuritySettings};
use leasehold_credentials::{Authorities, Content, File, Identity, expiry};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;

const CERT_FILE: &str = "tls.cert_file";
pub(super) const KEY_FILE: &str = "tls.key_file";
pub(super) const CA_FILE: &str = "tls.ca_file";

/// Both sides of TLS. Sessions are not resumed, so every connection verifies certificates.
pub(super) struct Tls {
    /// `None` without a certificate.
    pub(super) server: Option<Arc<ServerConfig>>,
    /// `None` without a certificate authority.
    pub(super) client: Option<Arc<ClientConfig>>,
    pub(super) own: Option<Identity>,
    pub(super) authorities: Option<Authorities>,
    /// When the certificate and its authority expire, in Unix seconds, each with the key of its setting.
    pub(super) expiries: Vec<(&'static str, u64)>,
}

impl Tls {
    /// `None` if the settings name no TLS file.
    pub(super) fn watch(settings: &SecuritySettings) -> Result<Option<Watched<Self>>, Error> {
        check(settings)?;

        let paths = [(CERT_FILE, &settings.cert_file), (KEY_FILE, &settings.key_file), (CA_FILE, &settings.ca_file)];
        let files: Vec<_> = paths.into_iter().filter_map(|(key, path)| Some(File::new(key, path.as_ref()?))).collect();
        if files.is_empty() {
            return Ok(None);
        }

        let verify_clients = settings.require_client_cert;
        Watched::new(files, Box::new(move |contents| Self::parse(contents, verify_clients))).map(Some)
    }

    fn parse(contents: &[Content], verify_clients: bool) -> Result<Self, Error> {
        let find = |key| contents.iter().find(|content| content.file.key == key);
        let authorities = find(CA_FILE).map(Authorities::parse).transpose()?;
        let own = find(CERT_FILE).zip(find(KEY_FILE)).map(|(cert, key)| Identity::parse(cert, key)).transpose()?;

        let of_authority = authorities.as_ref().and_then(|all| all.expiry(own.as_ref()));
        let expiries = [(CERT_FILE, find(CERT_FILE).and_then(expiry)), (CA_FILE, of_authority)];

        let roots = authorities.as_ref().map(|all| Arc::clone(&all.roots));
        let identity = own.as_ref().map(|own| Arc::new(SingleCertAndKey::from(Arc::clone(&own.certified))));
        let client_roots = if verify_clients { roots.clone() } else { None };
        Ok(Self {
            server: identity.clone().map(|identity| server(identity, client_roots)).transpose()?,
            client: roots.map(|roots| client(roots, identity)),
            own,
            authorities,
            expiries: expiries.into_iter().filter_map(|(key, at)| Some((key, at?))).collect(),
        })
    }
}

/// Refuses a setting that would have no effect without another.
fn check(settings: &SecuritySettings) -> Result<(), Error> {
    struct Setting {
        key: &'static str,
        is_set: bool,
    }

    let cert = &Setting { key: CERT_FILE, is_set: settings.cert_file.is_some() };
    let key = &Setting { key: KEY_FILE, is_set: settings.key_file.is_some() };
    let ca = &Setting { key: CA_FILE, is_set: settings.ca_file.is_some() };
    let client_auth = &Setting { key: "tls.client_auth", is_set: settings.require_client_cert };
    let server_name = &Setting { key: "tls.server_name", is_set: settings.server_name.is_some() };

    for (setting, needed) in [(cert, key), (key, cert), (client_auth, cert), (client_auth, ca), (server_name, ca)] {
        if setting.is_set && !needed.is_set {
            return Err(Error::new(needed.key, format!("not set, but {} needs it", setting.key)));
        }
    }

    match settings.server_name.as_deref().filter(|name| ServerName::try_from(*name).is_err()) {
        Some(name) => Err(Error::new(server_name.key, format!("{name:?} is not a DNS name or an IP address"))),
        None => Ok(()),
    }
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

pub(super) fn server(
    identity: Arc<SingleCertAndKey>,
    clients: Option<Arc<RootCertStore>>,
) -> Result<Arc<ServerConfig>, Error> {
    let verifier = match clients {
        // The handshake refuses an invalid client certificate. It allows a missing one, because health probes have
        // none. All other routes refuse a client without a certificate when they check access.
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
