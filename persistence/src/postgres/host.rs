//! One host of a URL, and how a connection to it is made.

use super::pooler::Claim;
use super::relay::{Relay, socket_folder};
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use std::sync::Arc;

/// One host of a URL.
#[derive(Clone)]
pub(crate) struct Host {
    pub driver: PgConnectOptions,
    pub(super) relay: Relay,
    /// Set for a connection whose statements must all run on one session of a pooler.
    pub(super) claim: Option<Arc<Claim>>,
}

impl Host {
    /// `HOST:PORT`, for people.
    pub fn endpoint(&self) -> String {
        let driver = &self.driver;
        let name = driver.get_socket().map_or_else(|| driver.get_host().to_owned(), |it| it.display().to_string());
        format!("{name}:{}", driver.get_port())
    }

    /// Connects and logs in. The caller bounds the time.
    pub async fn connect(&self) -> sqlx::Result<PgConnection> {
        // The driver would look an IPv6 address in brackets up as a name.
        let driver = self.driver.clone().host(self.driver.get_host().trim_matches(['[', ']']));
        if self.claim.is_some() || (socket_folder(&driver).is_none() && self.relay.is_needed()) {
            // Boxed, because the state of TLS would enlarge every future that connects.
            return Box::pin(self.relay.connect(&driver, self.claim.clone())).await;
        }
        driver.connect().await
    }
}
