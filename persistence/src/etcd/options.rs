//! The options for reaching etcd, and how they become the settings of its client.

use crate::cluster::Error;
use etcd_client::{Certificate, ConnectOptions, Identity, TlsOptions};
use leasehold_credentials::{self as credentials, Authorities, File};
use std::path::PathBuf;
use std::time::Duration;

/// The interval of keepalive pings. etcd disconnects a client that pings more often than every 5 s, and one that pings
/// while no call is in flight.
const PING_EVERY: Duration = Duration::from_secs(6);

/// How etcd is reached. Its files are read again for each new client.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// `http://HOST:PORT` or `https://HOST:PORT`, at least one. The first that answers is used until it fails.
    pub endpoints: Vec<String>,
    /// The user, if etcd wants one, and the file whose first line is its password.
    pub user: Option<(String, PathBuf)>,
    /// Needed by, and only allowed with, `https` endpoints.
    pub tls: Option<EtcdTls>,
    /// Bounds every single call. 3 s by default; at most half of the leader's lease.
    pub request_timeout: Duration,
    /// How many etcd revisions before the last write are kept when etcd is compacted. 1000 by default. 0 turns
    /// compaction off, which suits an etcd that is shared with other applications.
    pub compaction_retention_revisions: u64,
}

/// Files in PEM.
#[derive(Debug, Clone)]
pub struct EtcdTls {
    /// The certificate of the authority that signed the servers' certificates.
    pub ca: PathBuf,
    /// This client's certificate and key, if the server requires a client certificate.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            user: None,
            tls: None,
            request_timeout: Duration::from_secs(3),
            compaction_retention_revisions: 1000,
        }
    }
}

/// The settings for a new client, with the content of the files.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) as_user: ConnectOptions,
    /// The same settings without the user. They are needed if etcd has no authentication, because it then refuses a
    /// login.
    pub(super) anonymous: ConnectOptions,
}

impl EtcdOptions {
    /// Checks that the options fit together.
    ///
    /// # Errors
    /// [`Error::Incompatible`] says what is invalid.
    pub(super) fn check(&self) -> Result<(), Error> {
        let refuse = |why: String| Err(Error::Incompatible(format!("etcd: {why}")));
        if self.endpoints.is_empty() {
            return refuse("no endpoint is given".into());
        }

        for endpoint in &self.endpoints {
            let is_https = endpoint.starts_with("https://");
            if !is_https && !endpoint.starts_with("http://") {
                return refuse(format!("{endpoint} is neither http:// nor https://"));
            }
            if is_https && self.tls.is_none() {
                return refuse(format!("{endpoint} needs TLS, and no certificates are configured"));
            }
            if !is_https && self.tls.is_some() {
                return refuse(format!("{endpoint} would be spoken to in the clear, though TLS is configured"));
            }
        }

        if self.request_timeout.is_zero() {
            return refuse("request_timeout is zero".into());
        }
        Ok(())
    }

    /// Reads the files, and builds the client's settings. They include no default timeout for calls, because each call
    /// sets its own.
    pub(super) fn login(&self) -> Result<Login, credentials::Error> {
        let mut options = ConnectOptions::new()
            .with_connect_timeout(self.request_timeout)
            .with_keep_alive(PING_EVERY, self.request_timeout)
            .with_keep_alive_while_idle(false)
            // A member without a leader says so at once instead of letting the call run out of time.
            .with_require_leader(true);

        if let Some(tls) = &self.tls {
            let authorities = Authorities::parse(&File::new("store.ca_file", &tls.ca).read()?)?;
            let mut config = TlsOptions::new().ca_certificate(Certificate::from_pem(authorities.pem));
            if let Some((cert, key)) = &tls.identity {
                let cert = File::new("store.cert_file", cert);
                let key = File::new("store.key_file", key);
                let own = credentials::Identity::read_for_store(&cert, &key)?;
                config = config.identity(Identity::from_pem(own.chain_pem, own.key_pem));
            }
            options = options.with_tls(config);
        }

        let anonymous = options.clone();
        if let Some((user, path)) = &self.user {
            let password = File::new("store.password_file", path).read()?.text;
            options =
                options.with_user(user, password.lines().next().unwrap_or_default()).with_auto_token_refresh(true);
        }
        Ok(Login { as_user: options, anonymous })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::EtcdConnection;
    use leasehold_harness::{Certificates, TlsFiles};

    fn options(endpoints: &[&str]) -> EtcdOptions {
        EtcdOptions { endpoints: endpoints.iter().map(|text| (*text).to_owned()).collect(), ..EtcdOptions::default() }
    }

    #[test]
    fn options_that_cannot_be_are_refused_with_the_reason() {
        let certificates = Certificates::make("etcd");
        let TlsFiles { ca, cert, key } = &certificates.files();
        let with = |ca: &PathBuf, identity: Option<(&PathBuf, &PathBuf)>| {
            let identity = identity.map(|(cert, key)| (cert.to_owned(), key.to_owned()));
            Some(EtcdTls { ca: ca.to_owned(), identity })
        };
        let tls = || with(ca, None);
        let cases = [
            (options(&[]), "no endpoint"),
            (options(&["https://a:1"]), "no certificates"),
            (EtcdOptions { tls: tls(), ..options(&["https://a:1", "http://b:1"]) }, "http://b:1 would be spoken to"),
            (EtcdOptions { tls: with(key, None), ..options(&["https://a:1"]) }, "store.ca_file"),
            (EtcdOptions { tls: with(ca, Some((key, key))), ..options(&["https://a:1"]) }, "store.cert_file"),
            (EtcdOptions { tls: with(ca, Some((cert, cert))), ..options(&["https://a:1"]) }, "store.key_file"),
            (options(&["a:1"]), "neither http:// nor https://"),
            (EtcdOptions { request_timeout: Duration::ZERO, ..options(&["http://a:1"]) }, "request_timeout"),
        ];
        for (options, why) in cases {
            let refusal = EtcdConnection::lazy(options.clone()).unwrap_err().to_string();
            assert!(refusal.contains(why), "{options:?}: {refusal}");
        }
        assert_eq!(options(&["http://a:1", "http://b:1"]).check(), Ok(()));
        assert_eq!(EtcdOptions { tls: tls(), ..options(&["https://a:1"]) }.check(), Ok(()));
    }
}
