//! Test a [`Handler`] without a manager or a network. The test plays the manager; the rest is the production code.
//!
//! It works on paused time (`#[tokio::test(start_paused = true)]`). Use `tokio::join!` to overlap two steps.
//!
//! ```
//! use leasehold_shards::testkit::TestShards;
//! # use leasehold_shards::{Handler, Lease, Lost, Over, Refusal};
//! # struct Carts;
//! # impl Handler for Carts {
//! #     type State = ();
//! #     async fn on_assigned(&self, _: &Lease) -> Result<(), Refusal> { Ok(()) }
//! #     async fn on_lost(&self, _: &Lease, _: Lost) {}
//! # }
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let test = TestShards::new(Carts, 16);
//! let shards = test.shards();
//! let shard = shards.shard_of("tenant-42");
//!
//! test.assign(shard).await.unwrap();
//! assert!(shards.enter("tenant-42").is_ok());
//!
//! assert_eq!(test.revoke(shard).await, Over::HandedOver);
//! assert_eq!(shards.enter("tenant-42").unwrap_err().status(), 421);
//! # }
//! ```

use crate::assignment::Assignment;
use crate::builder::DEFAULT_GRACE;
use crate::host::Host;
use crate::member::Member;
use crate::{Handler, Lease, Lost, Over, Refusal, Shards, join, lock};
use leasehold_actors::clock::Clock;
use leasehold_actors::lease_key;
use leasehold_actors::quotas::TestManager;
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder::Identity;
use leasehold_model::message::{Owner, Route, RoutingTable};
use leasehold_model::quota::{Definition, Limit, WhenExhausted};
use leasehold_model::{ManagerId, Revision, ShardCount, ShardEpoch, ShardId, Tick};
use std::sync::Arc;
use std::time::Duration;

/// What [`Lease::valid_for`] returns outside a hand-over.
const LEASE: Duration = Duration::from_secs(60);
/// The index of the process under test among the routing table's owners.
const HERE: u32 = 0;
/// The index of the pretend process that gets the shards which the one under test gives up.
const OTHER: u32 = 1;

/// A clock that stands still, so that the lease needs no renewals.
struct StoppedClock;

impl Clock for StoppedClock {
    fn now(&self) -> Tick {
        Tick::ZERO
    }
}

/// A limit for [`TestShards::define_quota`]. Reservations wait when it is exhausted.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Quota(Definition);

impl Quota {
    /// A rate such as `"600/min"`. It starts with a full burst.
    ///
    /// # Panics
    /// If `rate` is not a whole number per `s`, `min`, `h` or `day`.
    pub fn rate(rate: &str, burst: u64) -> Self {
        Self::of(Limit::Rate { rate: rate.parse().unwrap_or_else(|error| panic!("{error}")), burst })
    }

    /// A limit of `slots` pieces of work at once.
    pub const fn concurrency(slots: u64) -> Self {
        Self::of(Limit::Concurrency { slots, linger_ms: 0 })
    }

    /// A budget that does not renew.
    pub const fn capacity(amount: u64) -> Self {
        Self::of(Limit::Capacity { amount, renews: None })
    }

    /// The same limit with `when_exhausted = "reject"`: a reservation fails instead of waiting.
    pub const fn rejecting(self) -> Self {
        Self(Definition { when_exhausted: WhenExhausted::Reject, ..self.0 })
    }

    const fn of(limit: Limit) -> Self {
        Self(Definition { limit, when_exhausted: WhenExhausted::Wait })
    }
}

/// A process named `test` in a pretend cluster. Shards that it gives up go to `other` at `other.invalid:1`.
///
/// The methods panic when a step makes no sense, such as revoking a shard that was never assigned.
#[derive(Debug)]
pub struct TestShards<H: Handler> {
    shards: Shards<H>,
    keeper: FenceKeeper,
    quotas: Arc<TestManager>,
}

impl<H: Handler> TestShards<H> {
    /// A cluster of `shard_count` unassigned shards, with the default grace of 10 s.
    ///
    /// # Panics
    /// Outside a tokio runtime, or if `shard_count` is not in `1..=65536`.
    #[must_use]
    pub fn new(handler: H, shard_count: u32) -> Self {
        Self::with_grace(handler, shard_count, DEFAULT_GRACE)
    }

    /// Like [`new`](Self::new), with another grace.
    #[must_use]
    pub fn with_grace(handler: H, shard_count: u32, grace: Duration) -> Self {
        let count = ShardCount::new(shard_count).unwrap_or_else(|error| panic!("{error}"));
        let keeper = FenceKeeper::new();
        assert!(keeper.size(count), "a new fence takes any count");
        keeper.arm(Tick::ZERO.plus(LEASE));

        let identity = |name: &str| join("").name(name).identity().expect("the name is valid");
        let owner = |Identity { name, address, .. }| Owner { executor: lease_key::fresh().0, name, address };
        let owners = vec![owner(identity("test")), owner(identity("other"))];
        let mut member = Member::new(identity("test"), keeper.fence(), Arc::new(StoppedClock), Default::default());
        let quotas = Arc::new(TestManager::start());
        member.quotas = quotas.quotas();
        member.last_work_time = grace;
        member.life.begin(owners[0].executor);

        let table = Arc::new(RoutingTable {
            cluster: member.identity.cluster.clone(),
            manager: ManagerId::from_u128(1),
            revision: Revision(1),
            owners,
            routes: count.shards().map(|_| Route::Unassigned).collect(),
        });
        member.set_routing(table.into());
        member.settled.set(()).ok();

        let host = Host::new(handler, member, grace, Default::default());
        let shards = Shards::new(Arc::clone(&host), count);

        // This task stands in for the lease thread when the process leaves.
        let granter = Arc::clone(&quotas);
        tokio::spawn(async move {
            host.member.leaving.wait().await;
            host.finish_all().await;
            granter.end_lease();
            host.member.left.set(Ok(())).ok();
        });
        Self { shards, keeper, quotas }
    }

    /// The handle to give to the code under test.
    #[must_use]
    pub fn shards(&self) -> Shards<H> {
        self.shards.clone()
    }

    /// Announces that `shard` will move here, and waits for [`Handler::on_prepare`]. The next [`assign`](Self::assign)
    /// passes the prepared state to `on_promoted`. Between the two calls, write to your storage as the shard's current
    /// owner would.
    ///
    /// # Errors
    /// The handler refused, panicked, or has no `on_prepare`.
    pub async fn prepare(&self, shard: u32) -> Result<(), Refusal> {
        let host = &self.shards.host;
        let id = self.existing_shard(shard);
        assert!(host.assignment(id).is_none_or(|it| !it.lease.admits()), "shard {shard} is assigned already");

        self.call_off(shard);
        host.prepare(id);
        loop {
            let changed = host.member.changed.notified();
            match host.preparing.outcome(id) {
                Some(outcome) => return outcome,
                None if host.preparing.report().shards.contains_key(&id) => changed.await,
                // "Cold" means that the shard was assigned before its preparation had finished.
                None => return Err(Refusal::elsewhere("the move was called off, or went on cold")),
            }
        }
    }

    /// Calls the move of `shard` off: its preparation, or its prepared state, is dropped.
    pub fn call_off(&self, shard: u32) {
        self.shards.host.preparing.keep(|other| other.0 != shard);
        self.shards.host.member.changed.notify_waiters();
    }

    /// The calls and [costs](Lease::add_cost) that this process has counted for `shard`.
    #[must_use]
    pub fn load_of(&self, shard: u32) -> u64 {
        self.shards.host.member.meter.total(ShardId(shard))
    }

    /// Assigns `shard` and waits until it is loaded. Successive assignments of a shard get the epochs 1, 3, 5 and so
    /// on, because the pretend process `other` owns the shard in between.
    ///
    /// # Errors
    /// The handler refused the shard, or lost it while loading.
    pub async fn assign(&self, shard: u32) -> Result<Lease, Over> {
        self.assign_above(shard, 0).await
    }

    /// Like [`assign`](Self::assign), with an epoch above `used`. Two `TestShards` can thus share one storage.
    ///
    /// # Errors
    /// As [`assign`](Self::assign).
    pub async fn assign_above(&self, shard: u32, used: u64) -> Result<Lease, Over> {
        let host = &self.shards.host;
        let id = self.existing_shard(shard);

        let mut epoch = next(ShardEpoch::NEVER_OWNED);
        if let Some(previous) = host.assignment(id) {
            assert!(!previous.lease.admits(), "shard {shard} is assigned already");
            previous.finished.wait().await;
            // Skip the epoch that `other` had in between.
            epoch = next(next(previous.lease.0.epoch));
        }
        let epoch = epoch.max(next(used.try_into().unwrap_or_else(|error| panic!("{error}"))));

        self.keeper.open(id, epoch);
        self.route(id, Route::Owned(HERE, epoch));
        host.assign(id, epoch);

        let assignment = self.assignment(shard);
        loop {
            let changed = host.member.changed.notified();
            if host.slots.enter(id).is_some() {
                return Ok(assignment.lease.clone());
            }
            tokio::select! {
                () = changed => {}
                _ = assignment.finished.wait() => return Err(self.release(&assignment).await),
            }
        }
    }

    /// Moves `shard` away in order, and waits until it is released. Returns how its lease ended.
    pub async fn revoke(&self, shard: u32) -> Over {
        let assignment = self.assignment(shard);
        self.keeper.close(ShardId(shard));
        self.route(ShardId(shard), Route::Releasing(HERE));
        self.shards.host.revoke(ShardId(shard)).await;
        self.release(&assignment).await
    }

    /// Waits until `shard` is [given back](Lease::give_back), by the code under test or because one of its tasks has
    /// panicked. Then waits until the shard is released, and returns the reason that would be sent to the manager.
    pub async fn given_back(&self, shard: u32) -> String {
        let lease = self.assignment(shard).lease.clone();
        lease.ending().await;
        let over = self.revoke(shard).await;
        let refusal = self.shards.host.member.refusal(lease.0.shard, lease.0.epoch);
        refusal.unwrap_or_else(|| panic!("shard {shard} was not given back: {over}")).to_string()
    }

    /// Takes `shard` away without warning. Waits for `on_lost` and running calls, for at most the grace.
    pub async fn lose(&self, shard: u32) {
        self.shards.host.lose(ShardId(shard), Lost::LeaseEnded);
        self.revoke(shard).await;
    }

    /// Acts as if the process had just woken from a pause longer than its lease: nothing is admitted, but no callback
    /// has run yet. Write through an earlier [`Entry`](crate::Entry) to check that your storage refuses it.
    pub fn freeze(&self) {
        self.keeper.close_all();
        self.quotas.end_lease();
    }

    /// Ends a [`freeze`](Self::freeze): every shard is lost, and the process registers again as a new writer.
    pub async fn thaw(&self) {
        self.shards.host.lose_all();
        for (shard, _) in self.keeper.fence().held().iter() {
            self.revoke(shard.0).await;
        }
        self.shards.host.member.life.begin(lease_key::fresh().0);
        self.keeper.arm(Tick::ZERO.plus(LEASE));
        self.quotas.register();
    }

    /// Defines or changes the resource `name`. This process is granted the whole limit. At a [`freeze`](Self::freeze),
    /// it loses the concurrency slots that it has reserved.
    pub fn define_quota(&self, name: &str, quota: Quota) {
        self.quotas.define(name, quota.0);
    }

    /// What the code under test gave to [`Shards::unfit`], while it is unfit. The testkit moves no shard because of it.
    #[must_use]
    pub fn unfit_reason(&self) -> Option<String> {
        self.shards.host.member.unfit.borrow().clone()
    }

    /// Panics if the cluster has no such shard.
    fn existing_shard(&self, shard: u32) -> ShardId {
        let count = self.shards.shard_count();
        assert!(shard < count, "there is no shard {shard}: the cluster has {count}");
        ShardId(shard)
    }

    fn assignment(&self, shard: u32) -> Arc<Assignment> {
        self.shards.host.assignment(ShardId(shard)).unwrap_or_else(|| panic!("shard {shard} was never assigned"))
    }

    /// Gives the shard of a finished assignment to `other`, unless it has been assigned again.
    async fn release(&self, assignment: &Arc<Assignment>) -> Over {
        let lease = &assignment.lease;
        if Arc::ptr_eq(assignment, &self.assignment(lease.shard())) {
            self.keeper.close(lease.0.shard);
            self.route(lease.0.shard, Route::Owned(OTHER, next(lease.0.epoch)));
        }
        lease.over().await
    }

    fn route(&self, shard: ShardId, route: Route) {
        let member = &self.shards.host.member;
        if let Some(table) = lock(&member.routing).as_mut().map(|copy| &mut copy.read().table) {
            Arc::make_mut(table).routes[shard.index()] = route;
        }
        member.changed.notify_waiters();
    }
}

impl<H: Handler> Drop for TestShards<H> {
    fn drop(&mut self) {
        self.quotas.end_lease();
        self.shards.host.lose_all();
    }
}

fn next(epoch: ShardEpoch) -> ShardEpoch {
    epoch.next().expect("a test cannot use up the epochs")
}
