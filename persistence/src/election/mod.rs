//! Elects the leader among several managers, through the store that they share.
//!
//! Each manager has a *candidacy*: a lease in the store, with a place in a queue. The first candidacy in the queue
//! leads. A store need not keep the standbys in order: on PostgreSQL any of them may be next.
//!
//! An implementation makes no decisions: it only carries out calls. `leasehold_model::election` decides when to call,
//! and what an answer means. Only [`Elections::observe`] waits for another manager. Dropping a returned future must be
//! safe: the call then has an unknown outcome, and repeating it does no harm.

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
use leasehold_model::contact::Note;
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::report::{ManagerRole, ManagerStatus, StoreMember};
use leasehold_model::timeline::switchover::{ManagerList, ManagerNote};
use leasehold_model::{Address, ClusterName, ShardCount, Ttl};
use std::sync::Arc;
use std::time::Duration;

/// The notes of the live units (`shard-manager up`) of `cluster` in the database at `url`, for a process that is no
/// unit. `None` if there is no sign that units run the cluster, as in any database but PostgreSQL.
///
/// # Errors
/// The database does not answer, or the URL is wrong.
#[cfg_attr(
    not(feature = "postgres"),
    allow(unused_variables, clippy::unused_async, reason = "only PostgreSQL is asked")
)]
pub async fn look_up_unit_notes(url: &str, cluster: &ClusterName) -> Result<Option<Vec<Note>>, Error> {
    #[cfg(feature = "postgres")]
    if url.starts_with("postgres") {
        const PATIENCE: Duration = Duration::from_secs(5);
        let ttl = Ttl::from_duration(2 * PATIENCE).expect("it is within the range");
        let options = PostgresOptions::new(url.to_owned(), ttl, PATIENCE);
        return ClusterValues::new(&options, cluster)?.look_up_notes().await;
    }
    Ok(None)
}

/// The election of one cluster.
#[async_trait]
pub trait Elections: Send + Sync + 'static {
    /// Checks that the store fits this cluster and shard count. It only reads, and needs no lease.
    ///
    /// # Errors
    /// [`Error::Incompatible`], naming the stored and the configured value, when the store does not fit. Also when the
    /// store refuses this user. [`Error::Unavailable`] when the store was not reached.
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error>;

    /// Opens the lease of a new candidacy. Returns its id and the granted ttl, which may be longer than `ttl`.
    ///
    /// The candidacy has no place in the queue yet. So if the answer is lost, the forgotten lease blocks no other
    /// manager.
    ///
    /// # Errors
    /// When the call failed or got no answer. The lease may or may not have been opened.
    async fn join(&self, ttl: Ttl) -> Result<(CandidacyId, Ttl), Error>;

    /// Puts the candidacy at the end of the queue, with the manager's `address`. A candidacy that already has a place
    /// keeps it.
    ///
    /// # Errors
    /// When the call failed or got no answer. The candidacy may or may not have a place.
    async fn enlist(&self, id: CandidacyId, address: &Address) -> Result<Kept<()>, Error>;

    /// Renews the lease with one request. The returned ttl counts from some instant after the request was sent.
    ///
    /// # Errors
    /// When there was no answer.
    async fn keep_alive(&self, id: CandidacyId) -> Result<Kept<Ttl>, Error>;

    /// Waits until the leader differs from `known`, and returns the new leader. The result comes from a linearizable
    /// read.
    ///
    /// The wait must not depend on one connection alone, which could die unnoticed and then never report a change.
    ///
    /// # Errors
    /// When the store was not reached.
    async fn observe(&self, known: Option<&Leading>) -> Result<Option<Leading>, Error>;

    /// The state store of the leader `leading`. Each write and confirmation succeeds only while that candidacy has its
    /// place.
    fn store(&self, leading: &Leading) -> Arc<dyn StateStore>;

    /// Ends the lease, and with it the place in the queue. It also succeeds if the lease is gone already.
    ///
    /// # Errors
    /// When the call failed or got no answer. The lease may still exist.
    async fn leave(&self, id: CandidacyId) -> Result<(), Error>;
}

/// What the command `status` reports about a store as a whole. Each finding is one sentence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// What is wrong now.
    pub problems: Vec<String>,
    /// What may be a mistake. Notes do not affect the exit code of `status`.
    pub notes: Vec<String>,
}

/// The join tokens of one live manager.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct JoinTokens {
    /// Where that manager is reached.
    pub address: Address,
    /// A fingerprint of each token, which serves only to compare tokens.
    pub fingerprints: Vec<String>,
}

impl JoinTokens {
    /// How long a manager's tokens stay listed if it does not renew them.
    pub const LISTED_FOR: Duration = Duration::from_secs(4);
}

/// The notes in which the managers of one cluster tell each other about PostgreSQL's timelines.
#[async_trait]
pub trait ManagerNotes: Send + Sync + 'static {
    /// The listed managers, and the one at `own`. `None` if the server does not tell its timeline.
    ///
    /// # Errors
    /// When the store did not answer.
    async fn list(&self, own: &Address) -> Result<Option<ManagerList>, Error>;

    /// Replaces the note of the manager at `own`.
    ///
    /// # Errors
    /// When the call failed or got no answer. The note may or may not be stored.
    async fn write(&self, own: &Address, note: &ManagerNote) -> Result<(), Error>;
}

/// Reports which managers take part in an election, and how its store is doing. No lease depends on this.
///
/// Each query ends once the store has been silent for a second, except that listing and reading join tokens may take as
/// long as any call to the store.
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

    /// The managers that are known to use this very store. A copy of a store still has the entries of the original's
    /// managers, and this leaves those out. It may take a second call to confirm some managers.
    ///
    /// # Errors
    /// As [`Roster::managers`].
    async fn live_managers(&self) -> Result<Vec<Address>, Error> {
        let managers = self.managers().await?;
        Ok(managers.into_iter().filter(|it| it.role != ManagerRole::Missing).map(|it| it.address).collect())
    }

    /// The managers' notes. `None` if the store has no timelines.
    fn notes(&self) -> Option<Arc<dyn ManagerNotes>> {
        None
    }

    /// Lists this process's join tokens for [`JoinTokens::LISTED_FOR`], in place of those that it listed before.
    ///
    /// # Errors
    /// When the call failed or got no answer. The tokens may or may not be listed.
    async fn list_join_tokens(&self, tokens: &JoinTokens) -> Result<(), Error>;

    /// Removes this process's join tokens from the list, if they are there.
    ///
    /// # Errors
    /// When the call failed or got no answer. The tokens may then stay listed until they expire.
    async fn unlist_join_tokens(&self) -> Result<(), Error>;

    /// The listed join tokens of all managers, this one included.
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
