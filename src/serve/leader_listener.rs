//! Keeps a manager's gRPC port open only while the manager leads (`leadership.standby_grpc = closed`).
//!
//! A leader that cannot be reached is worse than none: it keeps renewing its own leadership, while no executor can
//! renew its lease. So if a new leader cannot bind its port within [`PORT_PATIENCE`], the process gives up its
//! leadership and ends. Merely standing by would not do, because the next election could make it the leader again. A
//! restarted process binds the port *before* it joins the election, so it disturbs nobody while the port is taken.

use super::servers::{log_failure, told};
use crate::cli::Failure;
use futures::FutureExt;
use leasehold_actors::manager::{LeaderStatus, ManagerFront};
use leasehold_rpc::server::{Access, Limits, ManagerServer};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// How long a leader may be without its port.
const PORT_PATIENCE: Duration = Duration::from_secs(1);
/// The pause between two attempts to open the port.
const PORT_PAUSE: Duration = Duration::from_millis(100);

/// Opens and closes the gRPC port as this process gains and loses the leadership.
pub(super) struct LeaderListener {
    pub(super) front: ManagerFront,
    pub(super) leader_status: watch::Receiver<LeaderStatus>,
    pub(super) stopping: watch::Receiver<bool>,
    pub(super) limits: Limits,
    pub(super) access: Access,
    /// Set while the port is open.
    pub(super) open: Arc<AtomicBool>,
    /// Receives the failure if the port cannot be bound. The port stays closed after that.
    pub(super) unreachable: watch::Sender<Option<Failure>>,
}

impl LeaderListener {
    /// Opens `address` for each leadership and closes it after, until the process stops.
    pub(super) async fn keep(mut self, address: SocketAddr) {
        // The servers of former leaderships, which finish their calls within the grace. A new one does not wait for
        // them.
        let mut draining: Vec<JoinHandle<()>> = Vec::new();
        loop {
            tokio::select! {
                led = self.leader_status.wait_for(|status| status.leadership().is_some()) => {
                    if led.is_err() { break }
                }
                () = told(self.stopping.clone()) => break,
            }

            match self.bind(address).await {
                Ok(Some(listener)) => {
                    draining.retain(|server| !server.is_finished());
                    draining.extend(self.serve(listener).await);
                }
                Ok(None) => {}
                Err(failure) => {
                    self.unreachable.send_replace(Some(failure));
                    break;
                }
            }
        }

        for server in draining {
            // A panic has been logged already.
            drop(server.await);
        }
    }

    /// Binds `address`, with retries. Returns `None` if the leadership ends meanwhile.
    async fn bind(&self, address: SocketAddr) -> Result<Option<TcpListener>, Failure> {
        let give_up = Instant::now() + PORT_PATIENCE;
        loop {
            match super::bind("listen.grpc", address).await {
                Ok((listener, _)) => return Ok(Some(listener)),
                Err(failure) if Instant::now() >= give_up => return Err(failure),
                Err(why) => tracing::warn!(%why, "this process leads and cannot be reached; trying again"),
            }
            tokio::select! {
                () = self.over() => return Ok(None),
                () = sleep(PORT_PAUSE) => {}
            }
        }
    }

    /// Serves until the leadership is over. Returns the server's task if that may still be finishing calls.
    async fn serve(&self, listener: TcpListener) -> Option<JoinHandle<()>> {
        let server = ManagerServer::new(Arc::new(self.front.clone())).limits(self.limits).access(&self.access);
        let mut server = tokio::spawn(server.serve(listener, self.over()).map(|end| drop(log_failure("gRPC", end))));
        self.open.store(true, Ordering::Release);
        tracing::info!("gRPC is open");

        let ended = tokio::select! {
            () = self.over() => false,
            _ = &mut server => true,
        };
        self.open.store(false, Ordering::Release);
        tracing::info!("gRPC is closed");

        if ended {
            // The server has ended by itself, and has logged why. The pause keeps a restart from becoming a busy loop.
            sleep(PORT_PAUSE).await;
            return None;
        }
        Some(server)
    }

    /// Resolves when this process does not lead any more, or is going to end.
    fn over(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leader_status = self.leader_status.clone();
        let stopping = self.stopping.clone();
        async move {
            tokio::select! {
                // An error means that the election is gone, and the leadership with it.
                lost = leader_status.wait_for(|status| status.leadership().is_none()) => drop(lost),
                () = told(stopping) => {}
            }
        }
    }
}
