//! The tunnels at this gateway that new calls may use.
//!
//! An executor numbers its tunnels, and may open a new one while the old one still carries calls. The [`Registry`]
//! keeps only the newest tunnel of each executor id. A replaced tunnel stays open until its last call has ended.

use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::TunnelNumber;
use leasehold_model::{Address, ExecutorId};
use leasehold_rpc::security::peer::PeerCredential;
use leasehold_rpc::tunnel::{Serves, Tunnel, TunnelledAgents};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::{Notify, oneshot};

type Links = BTreeMap<ExecutorId, Arc<Link>>;

/// A registered tunnel. Keep a `Link` only for the duration of one call, because a replaced tunnel stays open as long
/// as its `Link` exists.
pub(crate) struct Link {
    pub(crate) tunnel: Tunnel,
    agents: TunnelledAgents,
    number: TunnelNumber,
    /// Dropped with the link, which tells the tunnel's session that nobody uses it any more.
    _in_use: oneshot::Sender<()>,
}

impl Link {
    /// The tunnel, if its executor serves gRPC.
    pub(crate) fn grpc(&self) -> Result<&Tunnel, Refusal> {
        match self.tunnel.serves() {
            Serves::Agents => Ok(&self.tunnel),
            Serves::Http => {
                Err(Refusal::UnknownMethod { what: "the owner is an HTTP service without agents".to_owned() })
            }
        }
    }

    /// The client for the agents behind the tunnel, if its executor runs agents.
    pub(crate) fn agents(&self) -> Result<&TunnelledAgents, Refusal> {
        self.grpc().map(|_| &self.agents)
    }
}

/// What a gateway's router needs to reach tunnelled executors.
pub(crate) struct Registry {
    /// This gateway's address in the routing table.
    pub(crate) address: Address,
    /// The credential that this gateway presents to other gateways.
    pub(crate) credential: PeerCredential,
    links: RwLock<Links>,
    /// Notified when tunnels may have been removed.
    shrunk: Notify,
}

impl Registry {
    pub(crate) fn new(address: Address, credential: PeerCredential) -> Self {
        Self { address, credential, links: RwLock::default(), shrunk: Notify::new() }
    }

    /// The open tunnel of `executor`.
    pub(crate) fn get(&self, executor: ExecutorId) -> Option<Arc<Link>> {
        self.read().get(&executor).filter(|link| !link.tunnel.is_closed()).cloned()
    }

    /// The error for a call that finds no tunnel here. Nothing was passed on, so the call is safe to repeat.
    pub(crate) fn not_here(&self) -> CallError {
        CallError::unreachable(format!("the executor has no tunnel at gateway {}", self.address))
    }

    /// Registers a tunnel, unless a newer one is registered. The returned receiver resolves once the tunnel is neither
    /// registered nor used by a call.
    pub(crate) fn insert(&self, executor: ExecutorId, number: TunnelNumber, tunnel: Tunnel) -> oneshot::Receiver<()> {
        let (_in_use, unused) = oneshot::channel();
        let mut links = self.write();
        if links.get(&executor).is_none_or(|link| link.number < number) {
            let agents = TunnelledAgents::new(tunnel.clone(), executor);
            links.insert(executor, Arc::new(Link { tunnel, agents, number, _in_use }));
        }
        unused
    }

    /// Removes the tunnel with this number. A newer tunnel of the same executor stays.
    pub(crate) fn remove(&self, executor: ExecutorId, number: TunnelNumber) {
        let mut links = self.write();
        if links.get(&executor).is_some_and(|link| link.number == number) {
            links.remove(&executor);
            self.shrunk.notify_waiters();
        }
    }

    pub(crate) fn retain(&self, keep: impl Fn(ExecutorId, TunnelNumber) -> bool) {
        self.write().retain(|executor, link| keep(*executor, link.number));
        self.shrunk.notify_waiters();
    }

    /// Resolves when no tunnel is registered.
    pub(crate) async fn emptied(&self) {
        loop {
            let shrunk = self.shrunk.notified();
            if self.read().is_empty() {
                return;
            }
            shrunk.await;
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.read().len()
    }

    pub(crate) fn open_calls(&self) -> usize {
        self.read().values().map(|link| link.tunnel.open_calls() as usize).sum()
    }

    fn read(&self) -> RwLockReadGuard<'_, Links> {
        self.links.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Links> {
        self.links.write().unwrap_or_else(PoisonError::into_inner)
    }
}
