//! How much one executor takes on.

use super::super::agent_core::AgentLimits;
use super::overloaded;
use leasehold_model::error::Refusal;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Calls that may wait for the host.
pub(super) const MAILBOX: usize = 1024;

/// Bounds the calls on their way to the host. Clones share the bound.
///
/// actix queues every message, even beyond a mailbox's capacity and for callers that have gone. So each call takes a place
/// here first, and carries it along.
#[derive(Debug, Clone)]
pub struct HostQueue {
    places: Arc<Semaphore>,
    limit: usize,
}

impl HostQueue {
    /// A queue with `limit` places.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { places: Arc::new(Semaphore::new(limit)), limit }
    }

    /// Takes a place. It is free again once the call is answered or has reached its agent's queue.
    ///
    /// # Errors
    /// `Overloaded` if there is none.
    pub fn enter(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        let place = Arc::clone(&self.places).try_acquire_owned();
        place.map_err(|_| overloaded("queue of the AgentHost".to_owned(), self.limit, self.limit))
    }
}

impl Default for HostQueue {
    fn default() -> Self {
        Self::new(MAILBOX)
    }
}

/// Bounds of one executor's agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostLimits {
    /// Agents in memory.
    pub agents: usize,
    /// The most agents that are recovered at once. Each recovery first claims its oplog with a write. Concurrent claims
    /// are committed together, so this also limits the recoveries per disk sync.
    pub recoveries: usize,
    /// Deadline of one call of the oplog store.
    pub store_timeout: Duration,
    /// An agent is suspended after this long without work. With `None`, agents are suspended only to make room for
    /// others.
    pub idle_after: Option<Duration>,
    /// How often the archive of the held shards is searched for objects that no oplog needs.
    pub sweep_archive_every: Duration,
    /// Bounds of each agent.
    pub agent: AgentLimits,
}

impl Default for HostLimits {
    fn default() -> Self {
        Self {
            agents: 10_000,
            recoveries: 256,
            store_timeout: Duration::from_secs(5),
            idle_after: None,
            sweep_archive_every: Duration::from_secs(3600),
            agent: AgentLimits::default(),
        }
    }
}
