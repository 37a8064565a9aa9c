//! What the holder and `leasehold-objects` need beyond a service's API. It is not a public API.

use crate::scope::Scope;
use crate::{Handler, Lease, NotMine, Shards, lock, member::Member};
use futures::{Stream, StreamExt};
use leasehold_model::problem::Problem;
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ShardCount, ShardId};
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

pub use crate::problem::{response as problem_response, unknown as unknown_response};
pub use crate::reporting::Reported;
pub use crate::tasks::half_the_grace;

/// Has `status` show `problem`, as one of the process that holds `lease`.
#[must_use]
pub fn report(lease: &Lease, problem: Problem) -> Reported {
    Reported::new(&lease.0.member, problem)
}

/// After an orderly hand-over, the release of the shard waits for the result to be dropped, for half a second at most.
#[must_use]
pub fn delay_release(lease: &Lease) -> impl Send + use<> {
    lease.0.last_writes.token()
}

/// What is known of the failure of the process that shards are delegated to.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The shards that it was loading. One of them may be the cause.
    pub loading: BTreeSet<ShardId>,
    /// When it last worked.
    pub since: Instant,
}

/// [`Shards`] without the type of the handler. It does not keep the process in the cluster.
pub struct AnyShards {
    shards: Box<dyn Typed>,
    member: Arc<Member>,
    count: ShardCount,
}

/// An [`Entry`](crate::Entry) without the type of the state.
pub type AnyEntry = Box<dyn Send + Sync>;

/// The operations that depend on the type of the handler.
trait Typed: Send + Sync {
    fn lease(&self, shard: ShardId) -> Option<Lease>;
    fn is_loaded(&self, shard: ShardId) -> bool;
    fn admitting(&self, shard: ShardId) -> Option<Lease>;
    fn enter(&self, shard: u32) -> Result<AnyEntry, NotMine>;
    fn noted(&self, refusal: NotMine) -> NotMine;
    fn boxed(&self) -> Box<dyn Typed>;
}

impl<H: Handler> Typed for Shards<H> {
    fn lease(&self, shard: ShardId) -> Option<Lease> {
        Some(self.host.assignment(shard)?.lease.clone())
    }

    fn is_loaded(&self, shard: ShardId) -> bool {
        self.host.slots.is_loaded(shard)
    }

    fn admitting(&self, shard: ShardId) -> Option<Lease> {
        let held = || Scope::current(&self.request)?.reenter(&self.host.member, shard);
        Some(self.host.enter(shard).or_else(held)?.lease().clone())
    }

    fn enter(&self, shard: u32) -> Result<AnyEntry, NotMine> {
        Ok(Box::new(self.enter_shard(shard)?))
    }

    fn noted(&self, refusal: NotMine) -> NotMine {
        Self::noted(self, refusal)
    }

    fn boxed(&self) -> Box<dyn Typed> {
        Box::new(self.clone())
    }
}

impl AnyShards {
    /// Another handle to `shards`.
    #[must_use]
    pub fn new<H: Handler>(shards: &Shards<H>) -> Self {
        let (host, count) = (Arc::clone(&shards.host), shards.count);
        Self { member: Arc::clone(&host.member), shards: Box::new(Shards::weak(host)), count }
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.member.identity.cluster.as_str()
    }

    /// See [`Shards::shard_count`].
    #[must_use]
    pub const fn shard_count(&self) -> u32 {
        self.count.get()
    }

    /// See [`Shards::shard_of`].
    #[must_use]
    pub fn shard_of(&self, key: &str) -> u32 {
        shard_of_key(key, self.count).0
    }

    /// The latest lease of `shard`. It may be loading, or over.
    #[must_use]
    pub fn lease(&self, shard: u32) -> Option<Lease> {
        self.shards.lease(ShardId(shard))
    }

    /// The lease under which [`enter`](Self::enter) would admit the caller now. The request does not count as entered.
    pub fn check(&self, shard: u32) -> Result<Lease, NotMine> {
        self.shards.admitting(ShardId(shard)).ok_or_else(|| self.refusal(shard))
    }

    /// See [`Shards::enter_shard`].
    pub fn enter(&self, shard: u32) -> Result<AnyEntry, NotMine> {
        self.shards.enter(shard)
    }

    /// The refusal of a call that has not run.
    #[must_use]
    pub fn refusal(&self, shard: u32) -> NotMine {
        self.shards.noted(NotMine::new(&self.member, ShardId(shard), self.count))
    }

    /// The leases of the shards that are loaded, now and until the process has left. One may come twice.
    pub fn loaded(&self) -> impl Stream<Item = Lease> + Send + use<> {
        // It needs no bound of its own: each assignment sends one lease.
        let (observer, later) = futures::channel::mpsc::unbounded();
        lock(&self.member.observers).push(observer);
        let loaded = self.count.shards().filter(|shard| self.shards.is_loaded(*shard));
        let now = Vec::from_iter(loaded.filter_map(|shard| self.shards.lease(shard)));
        futures::stream::iter(now).chain(later).take_until(self.left())
    }

    /// Waits until the process has left the cluster.
    pub fn left(&self) -> impl Future<Output = ()> + Send + use<> {
        let member = Arc::clone(&self.member);
        async move {
            member.left.wait().await;
        }
    }

    /// Adds to [`Shards::metrics`].
    pub fn register_metrics<T>(&self, register: impl FnOnce(&mut Registry) -> T) -> T {
        register(&mut lock(&self.member.metrics))
    }

    /// Whether a leader grants, as far as this process knows.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.member.has_leader.load(Ordering::Relaxed)
    }

    /// Gives the details that the leader hears with the next [`Shards::failed`].
    pub fn describe_failure(&self, failure: Failure) {
        *lock(&self.member.failure) = Some(failure);
    }
}

/// A clone that is made in a request belongs to that request, as one of [`Shards`] does.
impl Clone for AnyShards {
    fn clone(&self) -> Self {
        Self { shards: self.shards.boxed(), member: Arc::clone(&self.member), count: self.count }
    }
}
