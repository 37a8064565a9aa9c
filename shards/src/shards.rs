//! The service's handle to its shards: it admits calls, reports the process's state, and leaves the cluster.
//!
//! All handles share one [`Host`]. The process stays in the cluster for as long as a handle with a [`Membership`]
//! exists.

use crate::host::Host;
use crate::member::{Failed, Member};
use crate::scope::Scope;
use crate::{Entry, Error, Handler, Lease, NotMine, Owner, Quotas, ShardLayer, lock, new_key, tunnel};
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ShardCount, ShardId};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::timeout;

/// The shards of this process. Cheap to clone; use it as your web framework's state.
///
/// Dropping the last clone starts a hand-over of everything. To wait for it, use [`run_until`](Self::run_until).
pub struct Shards<H: Handler> {
    pub(crate) host: Arc<Host<H>>,
    pub(crate) count: ShardCount,
    /// Keeps the process in the cluster. It is `None` in the handles that callbacks and a tunnel's routes get. Those
    /// handles are dropped only when the process leaves, so with a membership they would keep the process in the
    /// cluster for ever.
    membership: Option<Arc<Membership>>,
    /// The request during which this handle was cloned. A task or thread that uses the handle counts as part of that
    /// request.
    pub(crate) request: Weak<Scope>,
}

/// Leaves the cluster when dropped.
struct Membership(Arc<Member>);

impl Drop for Membership {
    fn drop(&mut self) {
        self.0.leaving.set(()).ok();
        self.0.dropped.set(()).ok();
    }
}

impl<H: Handler> Shards<H> {
    pub(crate) fn new(host: Arc<Host<H>>, count: ShardCount) -> Self {
        Self { membership: Some(Arc::new(Membership(Arc::clone(&host.member)))), host, count, request: Weak::new() }
    }

    /// A handle that does not keep the process in the cluster.
    pub(crate) fn weak(host: Arc<Host<H>>) -> Self {
        let count = host.member.fence.shard_count().expect("the shard count is known once the process has joined");
        Self { host, count, membership: None, request: Weak::new() }
    }

    /// Waits for the first lease. The process leaves the cluster if this is cancelled.
    pub(crate) async fn joined(host: Arc<Host<H>>) -> Result<Self, Error> {
        let membership = Some(Arc::new(Membership(Arc::clone(&host.member))));
        tokio::select! {
            biased;
            Err(error) = host.member.left.wait() => return Err(error.clone()),
            _ = host.member.joined.wait() => {}
        }
        Ok(Self { membership, ..Self::weak(host) })
    }

    /// The middleware for an HTTP service.
    pub fn layer(&self) -> ShardLayer<H> {
        ShardLayer::new(self.clone())
    }

    /// Admits one call for `key`. It never waits and does no I/O.
    ///
    /// Behind the [`layer`](Self::layer), a request that holds an entry may enter that shard again, also during a hand-over.
    /// Another task or thread counts as part of the request if its handle was cloned in the request, as axum's `State` is.
    ///
    /// # Errors
    /// The key's shard is not served here now. Return the error to the caller: it names the owner, if there is one.
    pub fn enter(&self, key: &str) -> Result<Entry<H::State>, NotMine> {
        self.enter_shard(self.shard_of(key))
    }

    /// Like [`enter`](Self::enter), but waits up to `patience` while the shard is loading, moving or without an owner.
    ///
    /// # Errors
    /// Another process owns the shard, it is parked, or the time ran out.
    pub async fn enter_within(&self, key: &str, patience: Duration) -> Result<Entry<H::State>, NotMine> {
        let entered_or_final_refusal = async {
            loop {
                let changed = self.host.member.changed.notified();
                match self.enter(key) {
                    Err(not_mine) if not_mine.owner().is_none() && !not_mine.is_parked() => changed.await,
                    result => return result,
                }
            }
        };
        timeout(patience, entered_or_final_refusal).await.unwrap_or_else(|_| self.enter(key))
    }

    /// Like [`enter`](Self::enter), by shard number: for work on a whole shard.
    ///
    /// # Errors
    /// The shard is not served here now, or does not exist.
    pub fn enter_shard(&self, shard: u32) -> Result<Entry<H::State>, NotMine> {
        let member = &self.host.member;
        let shard = ShardId(shard);
        let entry = match (self.host.enter(shard), Scope::current(&self.request)) {
            (Some(entry), Some(request)) => Some(request.record(entry)),
            (None, Some(request)) => request.reenter(member, shard),
            (Some(entry), None) => {
                member.strays.note_entry();
                Some(entry)
            }
            (None, None) => None,
        };

        let entry = entry.ok_or_else(|| self.noted(NotMine::new(member, shard, self.count)))?;
        member.meter.add(self.count, shard, 1);
        Ok(entry)
    }

    /// An unguessable, URL-safe key on a shard that admits calls here now: the id of a new room or session.
    ///
    /// It enters nothing, so the shard may move before you [`enter`](Self::enter) it.
    ///
    /// # Errors
    /// This process serves no shard. A gateway repeats the request elsewhere.
    pub fn new_key(&self) -> Result<String, NotMine> {
        let refusal = || self.noted(NotMine::no_shard(&self.host.member));
        let (key, shard) = new_key::find(&self.host, self.count).ok_or_else(refusal)?;
        if let Some(request) = Scope::current(&self.request) {
            request.record_new_key(shard);
        }
        Ok(key)
    }

    /// Records a refusal for the layer's later check: in the current request's scope, or in `Strays` if there is no
    /// request. Returns `refusal` unchanged.
    pub(crate) fn noted(&self, refusal: NotMine) -> NotMine {
        match Scope::current(&self.request) {
            Some(request) => request.record_refusal(),
            None => self.host.member.strays.note_refusal(),
        }
        refusal
    }

    /// The leases of the shards that admit calls now, in shard order.
    #[must_use]
    pub fn held(&self) -> Vec<Lease> {
        self.host.entries().map(|entry| entry.lease().clone()).collect()
    }

    /// The shard of `key`: `xxh3_64(key) % shard_count`. It never changes.
    #[must_use]
    pub fn shard_of(&self, key: &str) -> u32 {
        shard_of_key(key, self.count).0
    }

    /// How many shards the cluster has.
    #[must_use]
    pub const fn shard_count(&self) -> u32 {
        self.count.get()
    }

    /// The owner of `key` in this process's copy of the routing table, which may be stale. It may be this process.
    /// `None` while the shard is moving or has no owner, and until the first table arrives.
    #[must_use]
    pub fn owner_of(&self, key: &str) -> Option<Owner> {
        self.owner_of_shard(self.shard_of(key))
    }

    /// Like [`owner_of`](Self::owner_of), by shard number.
    #[must_use]
    pub fn owner_of_shard(&self, shard: u32) -> Option<Owner> {
        Owner::of(&self.host.member.routing()?, ShardId(shard))
    }

    /// The id of this process's registration, as in [`Owner::id`]. It changes when the process has to register again.
    #[must_use]
    pub fn id(&self) -> String {
        self.host.member.life.read().to_string()
    }

    /// How long this process's lease lasts without another renewal.
    #[must_use]
    pub fn valid_for(&self) -> Duration {
        self.host.member.lease_left()
    }

    /// Says that this process cannot serve. Its shards get an orderly hand-over, and it is assigned no others until
    /// [`fit`](Self::fit).
    pub fn unfit(&self, why: impl fmt::Display) {
        self.set_unfit(Some(why.to_string()), None);
    }

    /// Like [`unfit`](Self::unfit), for when the process that the shards are [delegated](Lease::delegate) to hangs or
    /// has ended. Gateways also close their connections to that process, and end the requests that wait for it.
    pub fn failed(&self, why: impl fmt::Display) {
        self.set_unfit(Some(why.to_string()), Some(Failed(None)));
    }

    /// Takes back [`unfit`](Self::unfit). A health check may call either as often as it likes.
    pub fn fit(&self) {
        self.set_unfit(None, None);
    }

    pub(crate) fn set_unfit(&self, why: Option<String>, failed: Option<Failed>) {
        *lock(&self.host.member.failed) = failed;
        self.host.member.unfit.send_if_modified(|current| {
            let previous = std::mem::replace(current, why);
            previous != *current
        });
    }

    /// For a readiness probe: the lease is live, the process is neither unfit nor leaving, and its tunnel, if any, is open.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.host.member.is_ready()
    }

    /// Whether this process has loaded its share of the shards. A rollout can wait for this. Once true, it stays true.
    ///
    /// It turns true when the manager has included this process in its placement, and no shard is outstanding. A shard
    /// is outstanding if it is loading here, has failed to load here, or is due to move here.
    #[must_use]
    pub fn settled(&self) -> bool {
        self.host.member.settled.initialized()
    }

    /// The cluster's quotas. They need this process's lease, but no shard.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.host.member.quotas
    }

    /// Your handler.
    #[must_use]
    pub fn handler(&self) -> &H {
        &self.host.handler
    }

    /// The lease's metrics in the OpenMetrics text format, under the names that `shard-executor` uses.
    #[must_use]
    pub fn metrics(&self) -> String {
        crate::metrics::text(&self.host.member)
    }

    /// Waits for `signal`, then [leaves](Self::leave). Keep your server running until this returns, so that it can
    /// redirect callers. Then stop it, and wait for its running requests.
    /// [`serve_until_signal`](Self::serve_until_signal) does all of that.
    ///
    /// # Errors
    /// Returns early if the process cannot stay in the cluster. An unreachable manager does not cause this error.
    pub async fn run_until(&self, signal: impl Future) -> Result<(), Error> {
        tokio::select! {
            _ = signal => {}
            _ = self.host.member.left.wait() => {}
        }
        self.leave().await
    }

    /// Hands every shard over and leaves the cluster. Each shard is still served until the manager moves it, but no
    /// longer than the [drain time](crate::Builder::stop_drain). Afterwards [`enter`](Self::enter) names the new
    /// owners.
    ///
    /// This also waits for the running tasks of objects, which get at most `grace + 1.5 * stop_drain` to finish.
    ///
    /// # Errors
    /// The process had to leave earlier, or could not hand over.
    pub async fn leave(&self) -> Result<(), Error> {
        self.host.member.leaving.set(()).ok();
        tunnel::closed(&self.host.member).await;
        self.host.member.last_work.join().await;
        self.host.member.left.wait().await.clone()
    }
}

impl<H: Handler> Clone for Shards<H> {
    fn clone(&self) -> Self {
        let request = Scope::current(&self.request).as_ref().map_or_else(Weak::new, Arc::downgrade);
        Self { host: Arc::clone(&self.host), count: self.count, membership: self.membership.clone(), request }
    }
}

impl<H: Handler> fmt::Debug for Shards<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.host.member.identity.name.as_str();
        f.debug_struct("Shards").field("name", &name).field("ready", &self.ready()).finish_non_exhaustive()
    }
}
