//! `shard-manager dev --tls`: the cluster's certificates, and how to call it with them.

use super::Failure;
use crate::certificates::{Authority, valid_for, write_private};
use leasehold_rpc::security::Security;
use std::path::Path;

/// How the cluster is reached.
pub(super) struct Transport {
    pub(super) security: Security,
    pub(super) scheme: &'static str,
    /// `curl` with the options that it needs.
    pub(super) curl: String,
    /// The `--config` option that our own commands need, with a space before it. Empty without TLS.
    pub(super) config: String,
}

impl Transport {
    pub(super) fn plain() -> Self {
        Self { security: Security::default(), scheme: "http", curl: "curl".to_owned(), config: String::new() }
    }

    /// Makes a new authority below `data`, with a certificate for the cluster and one for its clients.
    pub(super) fn mutual_tls(data: &Path) -> Result<Self, Failure> {
        let folder = data.join("dev-certs");
        let authority = Authority::create(&folder, valid_for(365))?;
        let security = Security::load(&authority.issue("dev", &["127.0.0.1", "localhost"], valid_for(365))?)?;
        authority.issue("client", &[], valid_for(365))?;

        let paths =
            ["ca.pem", "client.pem", "client.key", "client.toml"].map(|file| folder.join(file).display().to_string());
        // A JSON string is also a TOML string.
        let [ca, cert, key, _] = paths.clone().map(serde_json::Value::String);
        let toml = format!("[tls]\nca_file = {ca}\ncert_file = {cert}\nkey_file = {key}\n");
        write_private(&folder.join("client.toml"), &toml)?;

        let [ca, cert, key, config] = paths.map(|path| format!("'{}'", path.replace('\'', r"'\''")));
        let curl = format!("curl --cacert {ca} --cert {cert} --key {key}");
        Ok(Self { security, scheme: "https", curl, config: format!(" --config {config}") })
    }
}
