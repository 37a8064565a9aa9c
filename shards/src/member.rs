//! The state of this process as a member of the cluster, shared by the service's threads and the lease thread.
//!
//! Neither side may wait for the other, so they talk through the flags, channels and short locks of [`Member`]. Nothing
//! here runs the service's code.
//!
//! A *unit* is the `shard-manager up` or `dev` that has started this process. A *holder* is the helper process that
//! uses this crate on behalf of a Python or Node.js application. A process that is *unfit* gives up its shards, and
//! gets none.

use crate::heartbeats::Heartbeats;
use crate::reporting::OpenProblems;
use crate::strays::Strays;
use crate::table_copy::TableCopy;
use crate::tasks::Tasks;
use crate::unit::FailedCalls;
use crate::{Error, Lease, Quotas, Refusal, lock};
use futures::channel::mpsc::UnboundedSender;
use leasehold_actors::clock::SharedClock;
use leasehold_actors::extension::{Failure, Reach};
use leasehold_actors::holder::message::CurrentLife;
use leasehold_actors::holder::meter::LoadMeter;
use leasehold_actors::quotas::QuotasExt;
use leasehold_model::fence::Fence;
use leasehold_model::holder::Identity;
use leasehold_model::membership::Routing;
use leasehold_model::message::{Condition, Owner};
use leasehold_model::routing::Difference;
use leasehold_model::timeline::Timeline;
use leasehold_model::unit::{End, NOT_ADMITTED};
use leasehold_model::{InvalidValue, ShardEpoch, ShardId, Tick};
use leasehold_rpc::security::{ProofCheck, Security};
use leasehold_rpc::tunnel::TunnelStatus;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce, watch};

/// After this many failed writes in a row, renewals tell the manager that writes are failing.
const FAILURES_REPORTED: u32 = 3;
/// Failed writes are forgotten after this long without another.
const FAILURES_KEPT: Duration = Duration::from_secs(60);

/// This process as a member of the cluster.
pub(crate) struct Member {
    pub(crate) identity: Identity,
    /// How this process reaches the others. `None` in a testkit.
    pub(crate) reach: Option<Reach>,
    pub(crate) proofs: ProofCheck,
    /// Whether the service has the layer that answers the calls of objects.
    pub(crate) has_call_layer: AtomicBool,
    /// The id of the current registration.
    pub(crate) life: CurrentLife,
    /// Which shards this process holds, and until when. It can be read without a lock.
    pub(crate) fence: Fence,
    pub(crate) clock: SharedClock,
    /// `None` until the first routing table arrives.
    pub(crate) routing: Mutex<Option<TableCopy>>,
    /// Set if calls arrive through a tunnel.
    pub(crate) tunnel: OnceLock<watch::Receiver<TunnelStatus>>,
    pub(crate) quotas: Quotas,
    /// Wakes waiting callers when a shard has loaded or the table has changed.
    pub(crate) changed: Notify,
    /// Notified when the routing table shows that an executor may have come or gone.
    pub(crate) executors_changed: Notify,
    /// Why the service has declared itself unfit, if it has.
    pub(crate) unfit: watch::Sender<Option<String>>,
    /// Why the database of objects is refused, if it is. That makes the process unfit too.
    database_refusal: Mutex<Option<String>>,
    /// Whether the unit has yet to admit this process. Until then, the process is unfit.
    pub(crate) awaits_admission: AtomicBool,
    /// Why the unit has ordered this process to step aside, if it has. That makes the process unfit too.
    pub(crate) aside: watch::Sender<Option<String>>,
    /// Set if the service seems to wait for a call to an object before it opens its own port. The unit admits the
    /// process only once that port is open, so it logs a warning.
    pub(crate) calls_early: SetOnce<()>,
    pub(crate) failed_calls: FailedCalls,
    pub(crate) heartbeats: Heartbeats,
    /// How the application's life ends, once the unit has said so.
    pub(crate) end_by_unit: SetOnce<End>,
    /// Whether the work that blocks the service is known, and its strike is yet to be stored.
    pub(crate) has_culprit: AtomicBool,
    /// Set when a key's work has got a strike for stopping the application.
    pub(crate) struck: SetOnce<()>,
    /// The code that has stopped the heartbeats, if that is known.
    pub(crate) blocked_by: Mutex<Option<String>>,
    /// How many partitions the service's database of objects has, once that is known.
    pub(crate) partitions: watch::Sender<Option<NonZeroU32>>,
    /// The kinds of object that the service has declared.
    pub(crate) kinds: watch::Sender<BTreeSet<String>>,
    /// Set while this process is unfit because the process that its shards are delegated to hangs or has ended.
    pub(crate) failed: Mutex<Option<Failed>>,
    pub(crate) problems: Mutex<OpenProblems>,
    /// Whether a leader is granting the lease. It turns `false` when a call to the leader fails, or when witnesses
    /// extend the lease in its place.
    pub(crate) has_leader: AtomicBool,
    /// The PostgreSQL timeline of the managers' store, from the latest grant that has named one.
    pub(crate) timeline: watch::Sender<Option<Timeline>>,
    /// Each of these channels gets the lease of every shard that finishes loading.
    pub(crate) observers: Mutex<Vec<UnboundedSender<Lease>>>,
    /// Set when the first lease is live.
    pub(crate) joined: SetOnce<()>,
    /// Set when the leader has said that no more shards are on their way to this process.
    pub(crate) settled: SetOnce<()>,
    /// The calls and costs of each shard.
    pub(crate) meter: LoadMeter,
    pub(crate) strays: Strays,
    /// Set when the service asks to leave.
    pub(crate) leaving: SetOnce<()>,
    /// Set when the process has left and its callbacks have ended.
    pub(crate) left: SetOnce<Result<(), Error>>,
    /// Work that holds no shard, such as the tasks of objects. Leaving waits for it.
    pub(crate) last_work: Tasks,
    /// How long `last_work` may go on after `leaving` is set.
    pub(crate) last_work_time: Duration,
    /// Set when the last `Shards` handle is dropped.
    pub(crate) dropped: SetOnce<()>,
    /// The last sum of `Handler::load`.
    pub(crate) load: AtomicU32,
    /// The number of running calls at the last sample.
    pub(crate) calls: AtomicU32,
    /// Counts the hand-overs that ended before `on_revoked` returned.
    pub(crate) unflushed: Counter,
    pub(crate) metrics: Mutex<Registry>,
    /// `false` in a holder whose application has no handler.
    pub(crate) delegates_to_handler: bool,
    /// In a holder: the last metrics of its application, as text.
    pub(crate) delegated_metrics: Mutex<String>,
    /// Answers that the lease thread has not picked up yet.
    answers: Mutex<Answers>,
    /// Wakes the lease thread when there are new answers, or other progress to report.
    answered: Notify,
    /// The writes through `Lease::write` that have failed since the last one that succeeded.
    failures: Mutex<Option<Failures>>,
}

/// Says that the process to which the shards are delegated hangs or has ended. Holds the details, if they are known.
pub(crate) struct Failed(pub Option<Failure>);

/// Whether the service accepted or refused each assignment.
type Answers = BTreeMap<(ShardId, ShardEpoch), Result<(), Refusal>>;

/// Writes that failed in a row.
#[derive(Clone, Copy)]
struct Failures {
    first: Tick,
    last: Tick,
    count: u32,
}

impl Failures {
    fn are_recent(&self, now: Tick) -> bool {
        now.since(self.last) < FAILURES_KEPT
    }
}

impl Member {
    pub(crate) fn new(identity: Identity, fence: Fence, clock: SharedClock, life: CurrentLife) -> Self {
        let mut metrics = Registry::default();
        let unflushed = Counter::default();
        let help = "Hand-overs that ended before on_revoked returned, so buffered writes may be lost";
        metrics.register("leasehold_executor_unflushed_handovers", help, unflushed.clone());

        Self {
            identity,
            reach: None,
            proofs: ProofCheck::default(),
            has_call_layer: AtomicBool::new(false),
            life,
            fence,
            quotas: Quotas::new(clock.clone()),
            clock,
            routing: Mutex::default(),
            tunnel: OnceLock::new(),
            changed: Notify::new(),
            executors_changed: Notify::new(),
            unfit: watch::Sender::new(None),
            database_refusal: Mutex::default(),
            awaits_admission: AtomicBool::new(false),
            aside: watch::Sender::new(None),
            calls_early: SetOnce::new(),
            failed_calls: FailedCalls::default(),
            end_by_unit: SetOnce::new(),
            has_culprit: false.into(),
            struck: SetOnce::new(),
            blocked_by: Mutex::default(),
            heartbeats: Heartbeats::default(),
            partitions: watch::Sender::new(None),
            kinds: watch::Sender::default(),
            failed: Mutex::default(),
            problems: Mutex::default(),
            has_leader: AtomicBool::new(false),
            timeline: watch::Sender::new(None),
            observers: Mutex::default(),
            joined: SetOnce::new(),
            settled: SetOnce::new(),
            meter: LoadMeter::default(),
            strays: Strays::default(),
            leaving: SetOnce::new(),
            left: SetOnce::new(),
            last_work: Tasks::new(),
            last_work_time: Duration::ZERO,
            dropped: SetOnce::new(),
            load: AtomicU32::new(0),
            calls: AtomicU32::new(0),
            unflushed,
            metrics: Mutex::new(metrics),
            delegates_to_handler: true,
            delegated_metrics: Mutex::default(),
            answers: Mutex::default(),
            answered: Notify::new(),
            failures: Mutex::default(),
        }
    }

    /// This process's credentials. `None` in a testkit.
    pub(crate) fn security(&self) -> Option<&Security> {
        self.reach.as_ref().map(|reach| reach.gateways.security())
    }

    /// This process under its current registration, as a routing table would name it.
    pub(crate) fn as_owner(&self) -> Owner {
        Owner { executor: self.life.read(), name: self.identity.name.clone(), address: self.identity.address.clone() }
    }

    pub(crate) fn lease_left(&self) -> Duration {
        self.fence.deadline().since(self.clock.now())
    }

    /// Why this process takes no shards. `None` if it is fit.
    pub(crate) fn why_unfit(&self) -> Option<String> {
        // This borrow lasts until the end, so the service cannot change its reason while the others are read.
        let own_reason = self.unfit.borrow();
        if own_reason.is_some() {
            return own_reason.clone();
        }
        if let Some(why) = self.database_refusal() {
            return Some(why);
        }
        if self.awaits_admission.load(Ordering::Acquire) {
            return Some(NOT_ADMITTED.to_owned());
        }
        self.aside.borrow().clone()
    }

    /// Why the database of objects is refused, if it is.
    pub(crate) fn database_refusal(&self) -> Option<String> {
        lock(&self.database_refusal).clone()
    }

    /// Records why the database of objects is refused, or that it is not.
    pub(crate) fn refuse_database(&self, why: Option<&str>) {
        // The lease thread wakes at a change, and then reads `why_unfit` again.
        self.unfit.send_if_modified(|_| {
            let before = std::mem::replace(&mut *lock(&self.database_refusal), why.map(str::to_owned));
            before.as_deref() != why
        });
    }

    /// Records that the unit lets this process take shards.
    pub(crate) fn admit(&self) {
        self.awaits_admission.store(false, Ordering::Release);
        // Wake the lease thread, which then reads `why_unfit` again.
        self.unfit.send_modify(|_| ());
    }

    /// See [`Shards::ready`](crate::Shards::ready).
    pub(crate) fn is_ready(&self) -> bool {
        !self.lease_left().is_zero()
            && self.why_unfit().is_none()
            && !self.leaving.initialized()
            && self.tunnel.get().is_none_or(|status| status.borrow().gateway.is_some())
    }

    pub(crate) fn routing(&self) -> Option<Routing> {
        lock(&self.routing).as_mut().map(|copy| copy.read().clone())
    }

    pub(crate) fn set_routing(&self, routing: Routing) {
        *lock(&self.routing) = Some(TableCopy::new(routing));
        self.changed.notify_waiters();
    }

    /// Adds a change to the copy of the routing table. Fails if `difference` does not follow the last update.
    pub(crate) fn change_routing(&self, difference: &Difference) -> Result<(), InvalidValue> {
        let no_table = || InvalidValue::new("base_revision", difference.base.0, "a table before the first difference");
        lock(&self.routing).as_mut().ok_or_else(no_table)?.add(difference)?;
        self.changed.notify_waiters();
        Ok(())
    }

    /// Announces that a shard has loaded.
    pub(crate) fn accept(&self, lease: &Lease) {
        lock(&self.answers).entry((lease.0.shard, lease.0.epoch)).or_insert(Ok(()));
        lock(&self.observers).retain(|observer| observer.unbounded_send(lease.clone()).is_ok());
        self.progressed();
    }

    /// Signals that something has changed, such as a load that has ended. It wakes the lease thread, which tells the
    /// leader, and the callers that wait for a shard.
    pub(crate) fn progressed(&self) {
        self.answered.notify_one();
        self.changed.notify_waiters();
    }

    /// Queues a refusal for the manager.
    pub(crate) fn refuse(&self, shard: ShardId, epoch: ShardEpoch, refusal: Refusal) {
        lock(&self.answers).insert((shard, epoch), Err(refusal));
        self.answered.notify_one();
    }

    /// The refusal of an assignment, until the lease thread picks it up.
    pub(crate) fn refusal(&self, shard: ShardId, epoch: ShardEpoch) -> Option<Refusal> {
        lock(&self.answers).get(&(shard, epoch))?.clone().err()
    }

    /// Waits for answers or other progress, and takes the answers. Cancel safe.
    pub(crate) async fn answers(&self) -> Answers {
        self.answered.notified().await;
        std::mem::take(&mut lock(&self.answers))
    }

    /// Records the outcome of a write to the service's storage. A success ends a run of failures.
    pub(crate) fn count_write(&self, succeeded: bool) {
        let mut failures = lock(&self.failures);
        if succeeded {
            *failures = None;
            return;
        }

        let now = self.clock.now();
        let updated = match failures.filter(|failures| failures.are_recent(now)) {
            Some(earlier) => Failures { last: now, count: earlier.count.saturating_add(1), ..earlier },
            None => Failures { first: now, last: now, count: 1 },
        };
        *failures = Some(updated);
    }

    /// The load and the failing writes, for a renewal.
    ///
    /// `Condition` was designed for executors that host agents. Here `agents` carries the sum of `Handler::load`,
    /// `running` the number of running calls, and `oplog_failing_ms` how long writes to storage have been failing.
    pub(crate) fn condition(&self, now: Tick) -> Condition {
        let failing = lock(&self.failures).filter(|it| it.count >= FAILURES_REPORTED && it.are_recent(now));
        // 0 means that nothing fails, so a failure counts as 1 ms at least.
        let failing_ms = failing.map_or(0, |failures| now.since(failures.first).as_millis().max(1));
        Condition {
            agents: self.load.load(Ordering::Relaxed),
            running: self.calls.load(Ordering::Relaxed),
            oplog_failing_ms: u64::try_from(failing_ms).unwrap_or(u64::MAX),
            ..Condition::default()
        }
    }
}
