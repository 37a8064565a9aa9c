//! Who of several manager processes leads: a queue of candidacies, each under a lease of its own; the first in it leads.
//! A store need not keep the standbys in order: on PostgreSQL any of them may be next.
//!
//! An implementation answers and never decides: when to call, and what an answer means, is `leasehold_model::election`'s business. No
//! method but [`Elections::observe`] waits for anybody else. Dropping a returned future must be safe: the call then has an unknown
//! outcome, and repeating it does no harm.

#[cfg(feature = "etcd")]
mod etcd;
pub mod memory;
#[cfg(feature = "postgres")]
mod postgres;

#[cfg(feature = "etcd")]
pub use etcd::{EtcdElections, EtcdRoster};
pub use memory::MemoryElections;
#[cfg(feature = "postgres")]
pub use postgres::{ClusterValues, FoundCluster, PostgresElections, PostgresOptions, PostgresRoster, UnitRow};

use crate::cluster::{Error, StateStore};
use async_trait::async_trait;
use futures::future::BoxFuture;
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::report::{ManagerRole, ManagerStatus, StoreMember};
use leasehold_model::{Address, ClusterName, ShardCount, Ttl};
use std::sync::Arc;
use std::time::Duration;

/// The election of one cluster.
#[async_trait]
pub trait Elections: Send + Sync + 'static {
    /// Reads, without owning anything, whether the store fits this cluster and shard count (case 37).
    ///
    /// # Errors
    /// [`Error::Incompatible`] when it does not, saying both, or when the store refuses this user; [`Error::Unavailable`] when the
    /// store was not reached.
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error>;

    /// Opens a lease. Answers the ttl that was granted, which may be longer than `ttl`. A lease that nobody heard of holds no place.
    ///
    /// # Errors
    /// When it may not have been opened.
    async fn join(&self, ttl: Ttl) -> Result<(CandidacyId, Ttl), Error>;

    /// Takes a place at the end of the queue, proclaiming `address`; a candidacy that has one keeps it.
    ///
    /// # Errors
    /// When the place may not have been taken.
    async fn enlist(&self, id: CandidacyId, address: &Address) -> Result<Kept<()>, Error>;

    /// Keeps the lease alive: one question, one answer, with the ttl that was granted from some instant after the question was sent.
    ///
    /// # Errors
    /// When there was no answer.
    async fn keep_alive(&self, id: CandidacyId) -> Result<Kept<Ttl>, Error>;

    /// Who is first, by a linearizable read, as soon as that is not `known`. While it is, this waits, holding on to nothing that a
    /// dead connection could make deaf for good.
    ///
    /// # Errors
    /// When the store was not reached.
    async fn observe(&self, known: Option<&Leading>) -> Result<Option<Leading>, Error>;

    /// The store in the hands of `leading`: every write and confirmation is conditional on its place.
    fn store(&self, leading: &Leading) -> Arc<dyn StateStore>;

    /// Ends the lease and with it the place in the queue; one that is gone already has been left.
    ///
    /// # Errors
    /// When it may still be there.
    async fn leave(&self, id: CandidacyId) -> Result<(), Error>;
}

/// What `status` says about a store as a whole, one sentence each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// What is wrong now.
    pub problems: Vec<String>,
    /// What may be a mistake. A note changes no exit code.
    pub notes: Vec<String>,
}

/// The join tokens of one live manager.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct JoinTokens {
    /// Where that manager is reached.
    pub address: Address,
    /// One for each token. They can only be compared.
    pub fingerprints: Vec<String>,
}

impl JoinTokens {
    /// How long an entry lasts that is not renewed.
    pub const LISTED_FOR: Duration = Duration::from_secs(4);
}

/// Who takes part in an election, and how its store is doing. No lease depends on it. Every question ends within a second, but
/// listing and reading join tokens may take as long as any call to the store.
#[async_trait]
pub trait Roster: Send + Sync + 'static {
    /// Lists the manager at `address` until `stop`, then removes it.
    async fn announce(&self, address: &Address, http_port: u16, stop: BoxFuture<'static, ()>);

    /// The HTTP port of the manager at `address`, if it has listed one.
    ///
    /// # Errors
    /// When the store did not answer.
    async fn http_port(&self, address: &Address) -> Result<Option<u16>, Error>;

    /// The managers: the leader, the standbys in the order of the queue, then those that vanished lately.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when the store did not answer; [`Error::Corrupt`] naming a key that cannot be read.
    async fn managers(&self) -> Result<Vec<ManagerStatus>, Error>;

    /// The managers that are known to use this store, and not one of which it is a copy. Some count only from the second call.
    ///
    /// # Errors
    /// As [`Roster::managers`].
    async fn live_managers(&self) -> Result<Vec<Address>, Error> {
        Ok(self
            .managers()
            .await?
            .into_iter()
            .filter(|it| it.role != ManagerRole::Missing)
            .map(|it| it.address)
            .collect())
    }

    /// Whether a manager in the queue is too old to lead a store that has reservations of callers.
    ///
    /// # Errors
    /// As [`Roster::managers`].
    async fn has_older_manager(&self) -> Result<bool, Error>;

    /// Lists this process's join tokens for [`JoinTokens::LISTED_FOR`], in place of those that it listed before.
    ///
    /// # Errors
    /// When they may not be listed.
    async fn list_join_tokens(&self, tokens: &JoinTokens) -> Result<(), Error>;

    /// Removes this process's entry, if it has one.
    ///
    /// # Errors
    /// When it may stay until its time is over.
    async fn unlist_join_tokens(&self) -> Result<(), Error>;

    /// The entries of all managers, this one included.
    ///
    /// # Errors
    /// As [`Roster::managers`].
    async fn join_tokens(&self) -> Result<Vec<JoinTokens>, Error>;

    /// The members of the store, each with how it answers now.
    async fn members(&self) -> Vec<StoreMember>;

    /// Why the store cannot elect a leader, or `None` if it can.
    async fn outage(&self) -> Option<String>;

    /// What is wrong or risky beyond the state of single members.
    async fn findings(&self) -> Findings {
        Findings::default()
    }
}
