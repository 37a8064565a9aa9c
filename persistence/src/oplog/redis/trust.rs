//! Builds the Redis client, with the certificate authorities that it trusts for TLS.

use crate::oplog::Error;
use crate::tls;
use leasehold_credentials::{Authorities, File, Reread};
use redis::{Client, RedisError, TlsCertificates};
use std::path::Path;

/// The setting that names the file of trusted certificates.
const CA_KEY: &str = "oplog.ca_file";

/// Builds a client for `url`, without connecting. `ca_file` applies only to `rediss://`.
///
/// # Errors
/// [`Error::Invalid`] if the URL is malformed, or if the file has no usable certificate.
pub(in crate::oplog) fn client(url: &str, ca_file: Option<&Path>) -> Result<Reread<Client>, Error> {
    let url = url.to_owned();
    let ca_file = ca_file.map(|path| File::new(CA_KEY, path));
    Reread::new(move || read(&url, ca_file.as_ref())).map_err(Error::Invalid)
}

fn read(url: &str, ca_file: Option<&File>) -> Result<Client, String> {
    let encrypted = url.starts_with("rediss://");
    if encrypted {
        // The Redis client uses the process's default crypto provider, and panics if a service links two without
        // choosing one. So install one here. If a default is already installed, this call leaves it in place.
        let _ = rustls::crypto::ring::default_provider().install_default();
    }

    let ca_file = if encrypted { ca_file } else { None };
    let client = match ca_file {
        Some(file) => {
            let pem = Authorities::parse(&file.read()?)?.pem.into_bytes();
            Client::build_with_tls(url, TlsCertificates { client_tls: None, root_cert: Some(pem) })
        }
        None => Client::open(url),
    };
    client.map_err(|error| format!("no URL of a Redis server: {error}"))
}

/// Returns advice for the operator if `error` is a failed TLS handshake that a retry would not fix.
pub(super) fn refusal(error: &RedisError) -> Option<String> {
    tls::lasting(error, CA_KEY)
}
