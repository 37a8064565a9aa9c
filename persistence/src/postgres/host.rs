//! One host of a URL, and how a connection to it is made.

use super::pooler::Claim;
use super::relay::{Relay, socket_folder};
use leasehold_credentials::tls_error;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use std::sync::Arc;

/// One host of a URL.
#[derive(Clone)]
pub(crate) struct Host {
    pub driver: PgConnectOptions,
    pub(super) relay: Relay,
    /// Set for a connection through a pooler. The claim ensures that all its statements run on the same server session
    /// (see the module `pooler`).
    pub(super) claim: Option<Arc<Claim>>,
}

impl Host {
    /// `HOST:PORT`, as messages show it.
    pub fn endpoint(&self) -> String {
        let driver = &self.driver;
        let name = driver.get_socket().map_or_else(|| driver.get_host().to_owned(), |it| it.display().to_string());
        format!("{name}:{}", driver.get_port())
    }

    /// Connects and logs in. Only [`super::gate`] calls this, and it bounds the time.
    pub(super) async fn connect(&self) -> sqlx::Result<PgConnection> {
        // The driver would take an IPv6 address in brackets for a name, and try to resolve it.
        let driver = self.driver.clone().host(self.driver.get_host().trim_matches(['[', ']']));
        let is_tcp = socket_folder(&driver).is_none();

        if self.claim.is_some() || self.relay.is_needed(is_tcp) {
            return self.relay.connect(&driver, self.claim.clone()).await;
        }
        if is_tcp && self.relay.may_bind() {
            return self.relay.connect_if_encrypted(driver).await;
        }

        match driver.connect().await {
            // The driver cannot parse some certificates, such as those of version 1, even though it verifies none. The
            // relay can, so try that.
            Err(error) if matches!(tls_error(&error), Some(rustls::Error::InvalidCertificate(_))) => {
                self.relay.connect(&driver, None).await
            }
            connected => connected,
        }
    }
}
