//! The HTTPS connector for S3 and for the *bridge*, by which an executor calls an application that implements its
//! agents. This module also gives operators advice when a TLS handshake fails.

use hyper::Uri;
use hyper_rustls::{HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use leasehold_credentials::{Authorities, File, Reread, explain_refusal, tls_error};
use rustls::{ClientConfig, InvalidMessage, RootCertStore};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, service_fn};

/// Makes connections, encrypted or not.
pub type Connector = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, BoxError>;

/// Builds a connector that trusts the system's certificate authorities and those in `ca_file`.
///
/// Each connection reads `ca_file` again. No certificates are read unless `encrypted` is set. `within` bounds the time
/// to connect, because an HTTP client may go on connecting after its request has ended.
///
/// # Errors
/// What is wrong with the certificates.
pub fn connector(encrypted: bool, ca_file: Option<File>, within: Duration) -> Result<Connector, String> {
    let mut system = RootCertStore::empty();
    if encrypted {
        system.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if system.is_empty() && ca_file.is_none() {
            return Err(
                "this system has no certificates to trust: install ca-certificates, or name a file with them".into()
            );
        }
    }

    let ca_file = if encrypted { ca_file } else { None };
    let has_file = ca_file.is_some();
    let config = Reread::new(move || client(system.clone(), ca_file.as_ref()))?;

    Ok(BoxCloneSyncService::new(service_fn(move |uri| {
        let config = config.clone();
        async move {
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            // The connector divides this time among the addresses that the host name resolves to.
            tcp.set_connect_timeout(Some(within));

            let config = if has_file { config.fresh().await } else { config.last() };
            let https = HttpsConnectorBuilder::new().with_tls_config(config).https_or_http().enable_http1();
            timeout(within, https.wrap_connector(tcp).call(uri)).await?
        }
    })))
}

fn client(mut roots: RootCertStore, ca_file: Option<&File>) -> Result<ClientConfig, String> {
    if let Some(file) = ca_file {
        roots.extend(Authorities::parse(&file.read()?)?.roots.roots.iter().cloned());
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let versions = versions.map_err(|error| format!("TLS cannot be set up: {error}"))?;
    Ok(versions.with_root_certificates(roots).with_no_client_auth())
}

/// Returns advice for the operator if `error` is a failed TLS handshake that a retry would not fix.
///
/// `ca_key` is the name of the setting for the file of trusted certificates.
#[must_use]
pub fn lasting(error: &(dyn Error + 'static), ca_key: &str) -> Option<String> {
    if matches!(tls_error(error)?, rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) {
        return Some("what answers there does not speak TLS: correct the port, or the URL's scheme".to_owned());
    }
    explain_refusal(error, ca_key)
}
