//! The relay adds what the driver lacks: TCP keepalives, verifying a server as libpq does, direct TLS, channel binding,
//! and a guard against poolers in transaction mode.
//!
//! The driver takes no socket from its caller. So it connects to a Unix socket of this process, and the relay passes
//! its bytes to the server. See docs/internals/decisions/0013.

mod binding;
mod guard;
mod login;
mod message;
mod methods;
mod socket;
mod tls;

pub(super) use binding::ChannelBinding;
pub(super) use methods::Methods;
pub(super) use socket::Keepalives;
pub(super) use tls::Tls;

use super::pooler::Claim;
use super::trust::Encryption;
use rustls::pki_types::CertificateDer;
use socket::Listener;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, split};
use tokio::net::UnixStream;

/// Bytes that are read at once, in each direction.
const BUFFER: usize = 64 << 10;

/// A connection to the server, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The stream to a server, and the server's certificate if the stream has TLS.
type Negotiated = (Box<dyn Stream>, Option<CertificateDer<'static>>);

/// What a URL asks of its connections. It has no `Debug`, so the password cannot be logged.
#[derive(Clone)]
pub(super) struct Relay {
    pub keepalives: Keepalives,
    pub tls: Tls,
    pub binding: ChannelBinding,
    /// `None` allows every method of logging in.
    pub methods: Option<Methods>,
    pub password: String,
}

impl Relay {
    /// Whether connections need the relay, because the driver alone would fail or would ignore one of these settings.
    pub fn is_needed(&self, is_tcp: bool) -> bool {
        let is_needed_for_tcp = self.keepalives != Keepalives::default()
            || !self.tls.suits_driver()
            || self.binding == ChannelBinding::Require;

        (is_tcp && is_needed_for_tcp) || self.methods.is_some() || stringprep::saslprep(&self.password).is_err()
    }

    /// Whether a login over TCP would be bound to the server's certificate, if the server has one.
    pub fn may_bind(&self) -> bool {
        self.binding != ChannelBinding::Disable
            && self.tls.policy.encryption != Encryption::Never
            && !self.password.is_empty()
    }

    /// A connection to the server that `driver` names. A task of the current runtime serves it until either side
    /// closes.
    pub async fn connect(&self, driver: &PgConnectOptions, claim: Option<Arc<Claim>>) -> sqlx::Result<PgConnection> {
        let port = driver.get_port();
        let negotiated: Negotiated = match socket_folder(driver) {
            Some(folder) => (Box::new(UnixStream::connect(folder.join(format!(".s.PGSQL.{port}"))).await?), None),
            None => self.connect_by_tcp(driver.get_host(), port).await?,
        };
        self.log_in(driver, negotiated, claim).await
    }

    /// As [`Self::connect`] over TCP, but leaves a server without TLS to the driver. A login there has nothing to be
    /// bound to, and the relay would only slow each statement down.
    pub async fn connect_if_encrypted(&self, driver: PgConnectOptions) -> sqlx::Result<PgConnection> {
        let (server, certificate) = self.connect_by_tcp(driver.get_host(), driver.get_port()).await?;
        if certificate.is_some() {
            return self.log_in(&driver, (server, certificate), None).await;
        }

        drop(server);
        driver.ssl_mode(PgSslMode::Disable).connect().await
    }

    async fn log_in(
        &self,
        driver: &PgConnectOptions,
        (mut server, certificate): Negotiated,
        claim: Option<Arc<Claim>>,
    ) -> sqlx::Result<PgConnection> {
        // The driver logs in through the local socket, while the relay serves that login.
        let listener = Listener::bind(driver.get_port())?;
        let local = driver.clone().socket(listener.folder()).ssl_mode(PgSslMode::Disable);
        let serve = async {
            let mut client = listener.accept().await?;
            login::run(self, certificate.as_deref(), &mut client, &mut server).await?;
            tokio::spawn(async move {
                let ended = match claim {
                    Some(claim) => guard::forward(client, server, claim).await,
                    None => forward(client, server).await,
                };
                if let Err(error) = ended {
                    // The driver reports the closed connection to its caller.
                    tracing::debug!(%error, "a connection to PostgreSQL broke");
                }
            });
            Ok(())
        };
        let ((), connection) = tokio::try_join!(serve, local.connect())?;
        Ok(connection)
    }

    /// Opens the stream to a server at a TCP port.
    ///
    /// PostgreSQL before 17 knows no direct handshake, so it is asked for TLS in the usual way on a second connection.
    /// That is as safe, because a direct handshake goes only with a mode that requires TLS.
    async fn connect_by_tcp(&self, host: &str, port: u16) -> sqlx::Result<Negotiated> {
        if self.tls.policy.is_direct {
            let tcp = socket::connect(host, port, self.keepalives).await?;
            if let Some(negotiated) = self.tls.begin_directly(tcp, host).await? {
                return Ok(negotiated);
            }
        }

        let tcp = socket::connect(host, port, self.keepalives).await?;
        self.tls.negotiate(tcp, host).await
    }
}

/// Where the server's Unix socket is, unless it is reached by TCP.
pub(super) fn socket_folder(driver: &PgConnectOptions) -> Option<&Path> {
    driver.get_socket().map(Path::new).or_else(|| Some(Path::new(driver.get_host())).filter(|it| it.is_absolute()))
}

/// Passes bytes on in both directions. It closes both connections when one ends, so that a dropped session frees its
/// lock.
async fn forward(client: UnixStream, server: Box<dyn Stream>) -> std::io::Result<()> {
    async fn copy(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> std::io::Result<u64> {
        // Unlike `copy_buf`, this flushes whenever it waits for input. TLS may hold bytes back until then.
        tokio::io::copy(&mut BufReader::with_capacity(BUFFER, from), &mut to).await
    }

    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = split(server);
    tokio::select! {
        ended = copy(from_client, to_server) => ended.map(drop),
        ended = copy(from_server, to_client) => ended.map(drop),
    }
}
