//! What a gateway knows about each executor besides its shards: whether it has failed, and the verdict on it.
//!
//! A *host* is an executor, seen as the target of requests. It has *failed* when the leader reports that it crashed or
//! that its lease lapsed. The requests that wait for it then end at once.

use http::{HeaderMap, HeaderValue};
use leasehold_model::host_verdict::{FailedCall, HostVerdict};
use leasehold_model::message::RoutingTable;
use leasehold_model::routing::Failure;
use leasehold_model::{ExecutorId, Revision, Tick};
use leasehold_rpc::middleware::MEMBER;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce, oneshot};
use tokio::time::Instant;

/// All cores record each chunk of each answer. So [`Host::heard`] is written only once in this time.
const PRECISION: Duration = Duration::from_millis(50);

/// What a host's lock protects: the verdict, and the forwarded requests that its limit holds back.
#[derive(Default)]
pub(crate) struct HostState {
    pub(crate) verdict: HostVerdict,
    /// Whether a task adjusts the limit.
    pub(crate) is_watched: bool,
    /// The requests that were admitted under the limit, and have no answer yet.
    pub(crate) under_way: usize,
    /// The waiting requests by their numbers, so the newest is last.
    pub(crate) waiting: BTreeMap<u64, oneshot::Sender<()>>,
    pub(crate) last_number: u64,
}

/// The record of one executor id, which requests and probes share. A request to a healthy host takes no lock.
pub(crate) struct Host {
    /// The executor's id, as a value for the header `Leasehold-Member`.
    pub(crate) member: HeaderValue,
    /// Set once the host has been *vetted*. If a host answers a probe without its id, the gateway asks the leader
    /// whether any gateway has ever got that id. Vetting ends when the leader answers, or when the gateway stops
    /// waiting.
    pub(crate) vetted: SetOnce<()>,
    /// Whether a request has waited for `vetted`.
    pub(crate) is_awaited: AtomicBool,
    /// Whether something in front of the host's Leasehold middleware answers the probes.
    pub(crate) hides_probes: AtomicBool,
    /// The start of the verdict's clock.
    origin: Instant,
    state: Mutex<HostState>,
    /// A copy of [`HostVerdict::identifies`].
    identifies: AtomicBool,
    /// A copy of [`HostVerdict::is_troubled`].
    is_troubled: AtomicBool,
    /// The tick at which the host's application last sent anything, up to [`PRECISION`] too late. 0 means never.
    heard: AtomicU64,
    /// The revision at which the host last failed, or 0.
    failed_at: AtomicU64,
    /// Notified at each failure.
    failing: Notify,
}

impl Host {
    pub(crate) fn new(id: ExecutorId) -> Self {
        Self {
            member: id.to_string().try_into().expect("an id is ASCII"),
            vetted: SetOnce::new(),
            is_awaited: AtomicBool::new(false),
            hides_probes: AtomicBool::new(false),
            origin: Instant::now(),
            state: Mutex::default(),
            identifies: AtomicBool::new(false),
            is_troubled: AtomicBool::new(false),
            heard: AtomicU64::new(0),
            failed_at: AtomicU64::new(0),
            failing: Notify::new(),
        }
    }

    fn now(&self) -> Tick {
        Tick::ZERO.plus(self.origin.elapsed())
    }

    /// Calls `work` under the host's lock, with the present time.
    pub(crate) fn with_state<T>(&self, work: impl FnOnce(&mut HostState, Tick) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.verdict.heard_at = Some(Tick(self.heard.load(Ordering::Relaxed))).filter(|at| *at != Tick::ZERO);
        let result = work(&mut state, self.now());
        self.identifies.store(state.verdict.identifies, Ordering::Relaxed);
        self.is_troubled.store(state.verdict.is_troubled(), Ordering::Relaxed);
        result
    }

    /// Calls `work` with the verdict and the present time.
    pub(crate) fn judge<T>(&self, work: impl FnOnce(&mut HostVerdict, Tick) -> T) -> T {
        self.with_state(|state, now| work(&mut state.verdict, now))
    }

    pub(crate) fn identifies(&self) -> bool {
        self.identifies.load(Ordering::Relaxed)
    }

    pub(crate) fn is_troubled(&self) -> bool {
        self.is_troubled.load(Ordering::Relaxed)
    }

    /// Whether an answer with these headers counts as the application's own. If the application is known to mark its
    /// answers, an unmarked one may come from a proxy in front of it.
    pub(crate) fn is_author_of(&self, answer: &HeaderMap) -> bool {
        match answer.get(MEMBER) {
            Some(member) => *member == self.member,
            None => !self.identifies() && !self.hides_probes.load(Ordering::Relaxed),
        }
    }

    /// Records that the host's application has sent something.
    pub(crate) fn note_heard(&self) {
        let now = self.now();
        if self.heard.load(Ordering::Relaxed) <= now.0 {
            self.heard.store(now.plus(PRECISION).0, Ordering::Relaxed);
        }
    }

    pub(crate) fn note_answered_call(&self) {
        if self.is_troubled() {
            self.judge(|verdict, _| verdict.answered());
        }
    }

    pub(crate) fn note_failed_call(&self, failure: FailedCall<'_>) {
        self.judge(|verdict, now| verdict.call_failed(now, failure));
    }

    pub(crate) fn has_failed_since(&self, revision: Revision) -> bool {
        self.failed_at.load(Ordering::Acquire) > revision.0
    }

    /// Resolves once the host has lapsed or crashed after the table of `revision` was made.
    pub(crate) async fn failed_since(&self, revision: Revision) {
        loop {
            let failing = self.failing.notified();
            if self.has_failed_since(revision) {
                return;
            }
            failing.await;
        }
    }
}

#[derive(Default)]
pub(super) struct Hosts(RwLock<BTreeMap<ExecutorId, Arc<Host>>>);

impl Hosts {
    /// The record of `id`, which is created on first use.
    pub(super) fn get(&self, id: ExecutorId) -> Arc<Host> {
        if let Some(host) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(&id) {
            return Arc::clone(host);
        }
        let host = Arc::new(Host::new(id));
        Arc::clone(self.0.write().unwrap_or_else(PoisonError::into_inner).entry(id).or_insert(host))
    }

    /// Records a failure that the leader has reported, and wakes the requests that wait for that host.
    pub(super) fn note(&self, failure: Failure) {
        let host = self.get(failure.executor);
        host.failed_at.fetch_max(failure.revision.0, Ordering::AcqRel);
        host.failing.notify_waiters();
    }

    /// Updates the records when `table` replaces `before`. If there are more than twice as many records as owners, it
    /// prunes them. A record is dropped if its host has left the table and nothing else refers to it.
    pub(super) fn follow(&self, before: &RoutingTable, table: &RoutingTable) {
        let mut hosts = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if hosts.len() > 2 * table.owners.len() {
            let present = BTreeSet::from_iter(table.owners.iter().map(|owner| owner.executor));
            hosts.retain(|id, host| present.contains(id) || Arc::strong_count(host) > 1);
        }

        // A restored store reuses revision numbers, so the recorded failures would look newer than its tables.
        if table.revision < before.revision {
            for host in hosts.values() {
                host.failed_at.store(0, Ordering::Release);
            }
        }
    }
}
