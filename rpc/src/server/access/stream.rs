//! An accepted connection, with or without TLS, and who is at its other end.
//!
//! The handshake runs on the first read or write. So it runs in the connection's own task and counts against the
//! listener's connection limit, and a slow client delays nobody else.

use super::Access;
use super::audit::printable;
use crate::channel::Io;
use futures::future::BoxFuture;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::LazyConfigAcceptor;
use tonic::codegen::http::{Extensions, HeaderValue};
use tonic::transport::server::Connected;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake. No HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 22;

/// The other end of a connection. Cheap to clone. The default is an unknown peer without TLS.
#[derive(Debug, Clone, Default)]
pub struct Peer(pub(super) Arc<Connection>);

#[derive(Debug, Default)]
pub(super) struct Connection {
    address: Option<SocketAddr>,
    /// Set by a successful handshake, with the name in the verified client certificate if there is one.
    tls: OnceLock<Option<String>>,
    host_header: OnceLock<HeaderValue>,
}

impl Peer {
    /// The peer that a listener attached to a request.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Its IP address.
    #[must_use]
    pub fn host(&self) -> Option<IpAddr> {
        self.0.address.map(|address| address.ip().to_canonical())
    }

    /// Its IP address as a value for `X-Forwarded-For`.
    #[must_use]
    pub fn host_header(&self) -> &HeaderValue {
        let text = || self.host().map_or_else(|| "unknown".to_owned(), |host| host.to_string());
        self.0.host_header.get_or_init(|| text().try_into().expect("an address is ASCII"))
    }

    /// Whether it has made a TLS handshake.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.0.tls.get().is_some()
    }

    pub(super) fn certificate(&self) -> Option<&str> {
        self.0.tls.get()?.as_deref()
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.address {
            Some(address) => address.fmt(f),
            None => f.write_str("unknown"),
        }
    }
}

/// A connection from [`Access::accept`].
pub struct Accepted {
    peer: Peer,
    state: State,
}

enum State {
    Handshaking(BoxFuture<'static, io::Result<Box<dyn Io>>>),
    Open(Box<dyn Io>),
    Failed,
}

impl Access {
    /// Wraps a connection from `address` in TLS, if the process has a certificate.
    pub fn accept<T>(&self, io: T, address: Option<SocketAddr>) -> Accepted
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let peer = Peer(Arc::new(Connection { address, ..Connection::default() }));
        let state = match self.shared.security.server_tls_for(None) {
            Some(config) => {
                let handshake = self.clone().handshake(Box::new(io), config, peer.clone());
                State::Handshaking(Box::pin(async { tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await? }))
            }
            None => State::Open(Box::new(io)),
        };
        Accepted { peer, state }
    }

    async fn handshake(self, io: Box<dyn Io>, config: Arc<ServerConfig>, peer: Peer) -> io::Result<Box<dyn Io>> {
        // Peek at the first byte. Later reads are larger than this buffer, and so bypass it.
        let mut io = BufReader::with_capacity(1, io);
        if io.fill_buf().await? != [TLS_HANDSHAKE] {
            // Serve the plain connection, so that its requests can be refused with a reason that the client can read.
            // During a transition they are admitted.
            return Ok(Box::new(io));
        }

        let accept = async {
            let begun = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
            let config = self.shared.security.server_tls_for(begun.client_hello().server_name()).unwrap_or(config);
            begun.into_stream(config).await
        };
        let stream = accept.await.inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                self.shared.refusals.log(&peer, "TLS handshake", &error.to_string());
            }
        })?;

        let (_, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        peer.0.tls.get_or_init(|| certificate.map(|der| name_in(der).unwrap_or_else(|| "unnamed".to_owned())));
        Ok(Box::new(stream))
    }
}

/// The common name, or else the first DNS name. It is only logged; no decision depends on it.
fn name_in(der: &CertificateDer<'_>) -> Option<String> {
    /// The object identifier of the common name (2.5.4.3) in DER. A string's tag, length and bytes follow it.
    const COMMON_NAME: [u8; 5] = [6, 3, 85, 4, 3];
    let certificate = webpki::EndEntityCert::try_from(der).ok()?;
    let subject = certificate.subject();
    let common_name = (0..subject.len()).find_map(|at| match subject[at..].strip_prefix(&COMMON_NAME)? {
        [_, length @ ..128, rest @ ..] => rest.get(..usize::from(*length)),
        _ => None,
    });
    common_name.or_else(|| certificate.valid_dns_names().next().map(str::as_bytes)).map(printable)
}

impl Accepted {
    /// Who is at the other end. Attach it to each request of this connection.
    #[must_use]
    pub fn peer(&self) -> Peer {
        self.peer.clone()
    }

    /// The connection, once its handshake has ended.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn Io>>>> {
        if let State::Handshaking(handshake) = &mut self.state {
            let opened = ready!(handshake.as_mut().poll(cx));
            match opened {
                Ok(io) => self.state = State::Open(io),
                Err(error) => {
                    self.state = State::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(match &mut self.state {
            State::Open(io) => Ok(Pin::new(io)),
            State::Handshaking(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl Connected for Accepted {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(io) => Pin::new(io).poll_shutdown(cx),
            State::Handshaking(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}
