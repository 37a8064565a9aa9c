//! What all servers share: accepting connections, access control, health, reflection and the graceful shutdown.

use super::access::{Access, Checked};
use super::connections::{Connections, CutOnDrop};
use super::services::{GrpcService, Services};
use super::undecodable::Undecodable;
use super::{Error, Health, Limits, reflection};
use crate::bounds::MAX_MESSAGE;
use crate::status;
use crate::wire::security_service_server::SecurityServiceServer;
use futures::StreamExt;
use leasehold_model::error::CallError;
use rustix::io::Errno;
use std::any::Any;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio_stream::Stream;
use tonic::transport::Server;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::{Response, Status};

/// How long to wait after accepting has failed, as it does with too many open files. Trying again at once would spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// How long the tasks of connections that were cut may take to notice.
const CUT_NOTICED: Duration = Duration::from_secs(1);

/// What every server has besides its services.
#[derive(Debug, Clone)]
pub(super) struct Common {
    pub(super) limits: Limits,
    pub(super) health: Health,
    pub(super) access: Access,
    closing: watch::Sender<bool>,
}

impl Common {
    pub(super) fn new(services: &'static [&'static str]) -> Self {
        Self {
            limits: Limits::default(),
            health: Health::new(services),
            access: Access::default(),
            closing: watch::Sender::new(false),
        }
    }

    /// Resolves when the server begins to close. Streams must end then. Otherwise they would delay the shutdown until
    /// the grace is over.
    pub(super) fn closing(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut closing = self.closing.subscribe();
        async move {
            // An error means that the server is gone altogether.
            let _ = closing.wait_for(|closing| *closing).await;
        }
    }

    /// Serves `services` until `shutdown` and the grace after it.
    pub(super) async fn serve<T>(
        self,
        services: Services<impl GrpcService>,
        incoming: impl Stream<Item = io::Result<T>> + Send,
        shutdown: impl Future<Output = ()> + Send,
    ) -> Result<(), Error>
    where
        T: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    {
        let security = sized!(SecurityServiceServer::new(self.access.clone()));
        let others = services.others.add_service(self.health.service()).add_service(security);
        let services = Services { others: reflection::add(others, self.health.services)?, ..services }.prepare();

        let limits = self.limits;
        let connections = Connections::new(limits.connections, limits.keepalive_interval + limits.keepalive_timeout);
        let _cut = CutOnDrop(std::sync::Arc::clone(&connections));
        let incoming = incoming.filter_map(|io| {
            let admit = |io: T| {
                let address = remote_address(&io.connect_info());
                connections.admit(self.access.accept(io, address))
            };
            let admitted = io.map(admit).transpose();
            async move { admitted }
        });

        let (stop, stopped) = oneshot::channel::<()>();
        let mut serving = pin!(
            Server::builder()
                .max_concurrent_streams(limits.streams_per_connection)
                .http2_keepalive_interval(Some(limits.keepalive_interval))
                .http2_keepalive_timeout(Some(limits.keepalive_timeout))
                .serve_with_incoming_shutdown(Checked(self.access.clone(), Undecodable(services)), incoming, async {
                    let _ = stopped.await;
                })
        );

        tokio::select! {
            ended = &mut serving => {
                ended?;
                return Err(Error::ListenerDead);
            }
            () = shutdown => {}
        }

        // Shut down: end the streams, stop accepting, and give the running calls their grace.
        self.health.set_serving(false).await;
        self.closing.send_replace(true);
        connections.cut_silent();
        let _ = stop.send(());
        if let Ok(ended) = tokio::time::timeout(limits.grace, &mut serving).await {
            return Ok(ended?);
        }

        tracing::warn!(grace = ?limits.grace, "calls outlasted the grace; their connections are cut");
        connections.cut();
        tokio::time::timeout(CUT_NOTICED, serving).await.map_or(Ok(()), |ended| Ok(ended?))
    }
}

/// Where a connection comes from, if it is one over TCP.
fn remote_address(connect_info: &dyn Any) -> Option<SocketAddr> {
    connect_info.downcast_ref::<TcpConnectInfo>()?.remote_addr()
}

/// The errors of `accept` which mean that the socket does not listen. Waiting does not mend them.
const NOT_LISTENING: [Errno; 3] = [Errno::BADF, Errno::INVAL, Errno::NOTSOCK];

/// The connections of `listener`, for as long as it listens. After any other failure, such as too many open files, it
/// waits and tries again.
pub(super) fn accepted(listener: TcpListener) -> impl Stream<Item = io::Result<TcpStream>> + Send {
    futures::stream::unfold(listener, |listener| async {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => {
                    // Without TCP_NODELAY, a lone client gets its answers 40 ms late. The error is ignored, because
                    // setting it fails only on a closed socket.
                    let _ = socket.set_nodelay(true);
                    return Some((Ok(socket), listener));
                }
                Err(error) if Errno::from_io_error(&error).is_some_and(|code| NOT_LISTENING.contains(&code)) => {
                    tracing::error!(%error, "the listener is dead");
                    return None;
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    })
}

/// Turns the outcome of a call into tonic's answer or status.
pub(super) fn answered<M, A>(
    outcome: Result<M, CallError>,
    encode: impl FnOnce(M) -> A,
) -> Result<Response<A>, Status> {
    match outcome {
        Ok(answer) => Ok(Response::new(encode(answer))),
        Err(error) => Err(status::status(&error)),
    }
}

/// Lets a generated server accept gzip, and limits the size of its messages. The limit holds for the unpacked size too.
macro_rules! sized {
    ($server:expr) => {
        $server
            .accept_compressed(tonic::codec::CompressionEncoding::Gzip)
            .max_decoding_message_size($crate::server::run::LIMIT)
            .max_encoding_message_size($crate::server::run::LIMIT)
    };
}
pub(super) use sized;

pub(super) const LIMIT: usize = MAX_MESSAGE;

/// Defines the methods that all servers have.
macro_rules! common {
    ($server:ident) => {
        impl $server {
            /// The same server with other limits.
            #[must_use]
            pub fn limits(mut self, limits: $crate::server::Limits) -> Self {
                self.common.limits = limits;
                self
            }

            /// The same server behind TLS and tokens. Without this it admits everybody.
            #[must_use]
            pub fn access(mut self, access: &$crate::server::Access) -> Self {
                self.common.access = access.clone();
                self
            }

            /// The handle that sets what this server's health check answers.
            #[must_use]
            pub fn health(&self) -> $crate::server::Health {
                self.common.health.clone()
            }

            /// Serves on `listener` until `shutdown`, then closes within the grace.
            ///
            /// # Errors
            /// When the transport gives up.
            pub async fn serve(
                self,
                listener: tokio::net::TcpListener,
                shutdown: impl Future<Output = ()> + Send,
            ) -> Result<(), $crate::server::Error> {
                self.serve_with_incoming($crate::server::run::accepted(listener), shutdown).await
            }

            /// Serves accepted connections until `shutdown`, then closes within the grace.
            ///
            /// # Errors
            /// When the transport gives up.
            pub async fn serve_with_incoming<T>(
                self,
                incoming: impl tokio_stream::Stream<Item = std::io::Result<T>> + Send,
                shutdown: impl Future<Output = ()> + Send,
            ) -> Result<(), $crate::server::Error>
            where
                T: tokio::io::AsyncRead
                    + tokio::io::AsyncWrite
                    + tonic::transport::server::Connected
                    + Unpin
                    + Send
                    + 'static,
            {
                self.common.health.set_serving(true).await;
                let common = self.common.clone();
                common.serve(self.services(), incoming, shutdown).await
            }
        }
    };
}
pub(super) use common;
