//! One host of a URL, and how a connection to it is made.

use super::relay::Relay;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection};

/// One host of a URL.
#[derive(Clone)]
pub(crate) struct Host {
    pub driver: PgConnectOptions,
    /// Set if the URL asks for something that the driver cannot do.
    pub(super) relay: Option<Relay>,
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
        match &self.relay {
            // Boxed, because the state of TLS would enlarge every future that connects.
            Some(relay) => Box::pin(relay.connect(&driver)).await,
            None => driver.connect().await,
        }
    }
}
