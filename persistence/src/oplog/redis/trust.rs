//! Whom a client over TLS trusts to be the server.

use crate::oplog::Error;
use crate::tls;
use leasehold_credentials::{Authorities, File, Reread};
use redis::{Client, RedisError, TlsCertificates};
use std::path::Path;

/// The setting that names whom to trust.
const CA_KEY: &str = "oplog.ca_file";

/// A client of the server at `url`, which connects to nobody yet. `ca_file` counts for `rediss://` alone.
///
/// # Errors
/// [`Error::Invalid`] when the URL is none, or there is nobody to trust in the file.
pub(in crate::oplog) fn client(url: &str, ca_file: Option<&Path>) -> Result<Reread<Client>, Error> {
    let (url, ca_file) = (url.to_owned(), ca_file.map(|path| File::new(CA_KEY, path)));
    Reread::new(move || read(&url, ca_file.as_ref())).map_err(Error::Invalid)
}

fn read(url: &str, ca_file: Option<&File>) -> Result<Client, String> {
    let encrypted = url.starts_with("rediss://");
    if encrypted {
        // This client asks for the process's choice and panics where a service brings two without choosing. A choice that was made stands.
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
    let client = match ca_file.filter(|_| encrypted) {
        Some(file) => {
            let pem = Authorities::parse(&file.read()?)?.pem.into_bytes();
            Client::build_with_tls(url, TlsCertificates { client_tls: None, root_cert: Some(pem) })
        }
        None => Client::open(url),
    };
    client.map_err(|error| format!("no URL of a Redis server: {error}"))
}

/// What to change, if the server was refused for what it is.
pub(super) fn refusal(error: &RedisError) -> Option<String> {
    tls::lasting(error, CA_KEY)
}
