//! What the service's threads and the lease thread share. None of it runs the service's code.

use crate::heartbeats::Heartbeats;
use crate::reporting::OpenProblems;
use crate::strays::Strays;
use crate::table_copy::TableCopy;
use crate::tasks::Tasks;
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
use leasehold_model::unit::NOT_ADMITTED;
use leasehold_model::{InvalidValue, ShardEpoch, ShardId, Tick};
use leasehold_rpc::tunnel::TunnelStatus;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce, watch};

/// This many failed writes in a row are reported to the manager.
const FAILURES_REPORTED: u32 = 3;
/// Failed writes are forgotten after this long without another.
const FAILURES_KEPT: Duration = Duration::from_secs(60);

/// This process as a member of the cluster.
pub(crate) struct Member {
    pub(crate) identity: Identity,
    /// `None` in a testkit.
    pub(crate) reach: Option<Reach>,
    pub(crate) life: CurrentLife,
    pub(crate) fence: Fence,
    pub(crate) clock: SharedClock,
    pub(crate) routing: Mutex<Option<TableCopy>>,
    /// Set if calls arrive through a tunnel.
    pub(crate) tunnel: OnceLock<watch::Receiver<TunnelStatus>>,
    pub(crate) quotas: Quotas,
    /// Wakes waiting callers when a shard has loaded or the table has changed.
    pub(crate) changed: Notify,
    /// Told when an executor may have come or gone.
    pub(crate) executors_changed: Notify,
    pub(crate) unfit: watch::Sender<Option<String>>,
    /// Whether it waits for its unit, and is unfit for that reason.
    pub(crate) awaits_admission: AtomicBool,
    /// Why its unit has made it unfit since.
    pub(crate) aside: watch::Sender<Option<String>>,
    /// Set when a call seems to keep the service from listening.
    pub(crate) calls_early: SetOnce<()>,
    pub(crate) heartbeats: Heartbeats,
    /// Those of its objects database.
    pub(crate) partitions: watch::Sender<Option<NonZeroU32>>,
    /// The kinds of object that the service has declared.
    pub(crate) kinds: Mutex<BTreeSet<String>>,
    /// Set while it is unfit because the process that does its work has failed.
    pub(crate) failed: Mutex<Option<Failed>>,
    pub(crate) problems: Mutex<OpenProblems>,
    /// Whether a leader has granted since the last failed call or extension by witnesses.
    pub(crate) has_leader: AtomicBool,
    /// That of the latest grant which has named one.
    pub(crate) timeline: watch::Sender<Option<Timeline>>,
    /// Who hears of each shard that has loaded.
    pub(crate) observers: Mutex<Vec<UnboundedSender<Lease>>>,
    /// Set when the first lease is live.
    pub(crate) joined: SetOnce<()>,
    /// Set when the leader has said that nothing more is on its way here.
    pub(crate) settled: SetOnce<()>,
    /// The calls and costs of each shard.
    pub(crate) meter: LoadMeter,
    pub(crate) strays: Strays,
    /// Set when the service asks to leave.
    pub(crate) leaving: SetOnce<()>,
    /// Set when the process has left and its callbacks have ended.
    pub(crate) left: SetOnce<Result<(), Error>>,
    /// Work that holds no shard, and that leaving waits for. It may go on for `last_work_time` after `leaving`.
    pub(crate) last_work: Tasks,
    pub(crate) last_work_time: Duration,
    /// Set when the last `Shards` handle is dropped.
    pub(crate) dropped: SetOnce<()>,
    /// The last sum of `Handler::load`.
    pub(crate) load: AtomicU32,
    /// The last count of entries.
    pub(crate) calls: AtomicU32,
    /// Hand-overs that ended before `on_revoked` returned.
    pub(crate) unflushed: Counter,
    pub(crate) metrics: Mutex<Registry>,
    /// In a holder: the last metrics of its application, as text.
    pub(crate) delegated_metrics: Mutex<String>,
    /// Answers that the lease thread has not picked up yet.
    answers: Mutex<Answers>,
    answered: Notify,
    failures: Mutex<Option<Failures>>,
}

/// The failure of that process, with its details if they are known.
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
        let (mut metrics, unflushed) = (Registry::default(), Counter::default());
        let help = "Hand-overs that ended before on_revoked returned";
        metrics.register("leasehold_executor_unflushed_handovers", help, unflushed.clone());
        Self {
            identity,
            reach: None,
            life,
            fence,
            quotas: Quotas::new(clock.clone()),
            clock,
            routing: Mutex::default(),
            tunnel: OnceLock::new(),
            changed: Notify::new(),
            executors_changed: Notify::new(),
            unfit: watch::Sender::new(None),
            awaits_admission: AtomicBool::new(false),
            aside: watch::Sender::new(None),
            calls_early: SetOnce::new(),
            heartbeats: Heartbeats::default(),
            partitions: watch::Sender::new(None),
            kinds: Mutex::default(),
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
            delegated_metrics: Mutex::default(),
            answers: Mutex::default(),
            answered: Notify::new(),
            failures: Mutex::default(),
        }
    }

    /// Its present registration.
    pub(crate) fn as_owner(&self) -> Owner {
        Owner { executor: self.life.read(), name: self.identity.name.clone(), address: self.identity.address.clone() }
    }

    pub(crate) fn lease_left(&self) -> Duration {
        self.fence.deadline().since(self.clock.now())
    }

    /// Why it takes no shard, if it takes none.
    pub(crate) fn why_unfit(&self) -> Option<String> {
        let waits = || self.awaits_admission.load(Ordering::Acquire).then(|| NOT_ADMITTED.to_owned());
        self.unfit.borrow().clone().or_else(waits).or_else(|| self.aside.borrow().clone())
    }

    /// Its unit lets it take shards.
    pub(crate) fn admit(&self) {
        self.awaits_admission.store(false, Ordering::Release);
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

    /// Fails if the difference does not follow the last update.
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

    /// A load or a preparation has ended. Wakes the lease thread, which tells the leader, and whoever waits here.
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

    pub(crate) fn count_write(&self, succeeded: bool) {
        let mut failures = lock(&self.failures);
        *failures = (!succeeded).then(|| {
            let now = self.clock.now();
            match failures.filter(|failures| failures.are_recent(now)) {
                Some(earlier) => Failures { last: now, count: earlier.count.saturating_add(1), ..earlier },
                None => Failures { first: now, last: now, count: 1 },
            }
        });
    }

    /// What a renewal reports.
    pub(crate) fn condition(&self, now: Tick) -> Condition {
        let failing = lock(&self.failures).filter(|it| it.count >= FAILURES_REPORTED && it.are_recent(now));
        let failing_ms = failing.map_or(0, |failures| now.since(failures.first).as_millis().max(1));
        Condition {
            agents: self.load.load(Ordering::Relaxed),
            running: self.calls.load(Ordering::Relaxed),
            oplog_failing_ms: u64::try_from(failing_ms).unwrap_or(u64::MAX),
            ..Condition::default()
        }
    }
}
