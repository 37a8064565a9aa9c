//! One host of a URL, and how a connection to it is made.

use super::error::{NOT_AUTHORIZED, is_failed_authentication, state};
use super::pooler::Claim;
use super::relay::{Relay, socket_folder};
use super::trust::{self, Encryption};
use leasehold_credentials::tls_error;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use std::sync::{Arc, Once};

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
        let may_be_plain = self.relay.tls.policy.encryption == Encryption::Preferred;
        match self.connect_as_configured().await {
            Err(error) if may_be_plain && trust::is_refused_by_libpq_too(&error) => {
                self.connect_without_tls(error).await
            }
            connected => connected,
        }
    }

    async fn connect_as_configured(&self) -> sqlx::Result<PgConnection> {
        // The driver would take an IPv6 address in brackets for a name, and try to resolve it.
        let driver = self.driver.clone().host(self.driver.get_host().trim_matches(['[', ']']));

        if self.claim.is_none() && !self.relay.is_needed(socket_folder(&driver).is_none()) {
            match driver.connect().await {
                // The driver cannot parse some certificates, such as those of version 1, even though it verifies none.
                // The relay can, so try that.
                Err(error) if matches!(tls_error(&error), Some(rustls::Error::InvalidCertificate(_))) => {}
                connected => return connected,
            }
        }
        self.relay.connect(&driver, self.claim.clone()).await
    }

    /// Falls back to a connection without TLS, as libpq does under `sslmode=prefer` after refusing the server's
    /// certificate.
    async fn connect_without_tls(&self, refusal: sqlx::Error) -> sqlx::Result<PgConnection> {
        static WARNING: Once = Once::new();

        let mut plain = self.clone();
        plain.relay.tls.policy.encryption = Encryption::Never;
        plain.driver = plain.driver.ssl_mode(PgSslMode::Disable);

        match plain.connect_as_configured().await {
            Ok(connection) => {
                WARNING.call_once(|| {
                    tracing::warn!(
                        server = self.endpoint(),
                        tls = self.relay.tls.policy.summary,
                        why = trust::explain(&refusal),
                        "connections to the database are not encrypted, because its certificate is refused"
                    );
                });
                Ok(connection)
            }
            // The server or the URL insists on TLS, so report the refused certificate, which is what must be fixed.
            Err(sqlx::Error::Configuration(_)) => Err(refusal),
            Err(error) if state(&error) == Some(NOT_AUTHORIZED) && !is_failed_authentication(&error) => Err(refusal),
            Err(error) => Err(error),
        }
    }
}
