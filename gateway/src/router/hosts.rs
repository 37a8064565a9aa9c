//! What a gateway knows about each executor besides its shards: whether it has failed, and how it answers probes.
//!
//! A *host* is an executor, seen as the target of requests. It has *failed* when the leader reports that it crashed or
//! that its lease lapsed. The requests that wait for it then end at once.

use crate::reachability::{FailedCall, FailedCalls};
use http::{HeaderMap, HeaderValue};
use leasehold_model::message::RoutingTable;
use leasehold_model::routing::Failure;
use leasehold_model::{ExecutorId, Revision};
use leasehold_rpc::middleware::MEMBER;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

/// When something last happened. All cores record it for each chunk of each answer, so it is written only if it has
/// advanced by [`Self::PRECISION`].
pub(crate) struct LastTime {
    origin: Instant,
    /// The steps of [`Self::PRECISION`] from `origin`, rounded up. 0 means never.
    steps: AtomicU64,
}

impl LastTime {
    const PRECISION: Duration = Duration::from_millis(Self::PRECISION_MS);
    const PRECISION_MS: u64 = 50;

    fn never() -> Self {
        Self { origin: Instant::now(), steps: AtomicU64::new(0) }
    }

    pub(crate) fn record(&self) {
        let steps = self.origin.elapsed().as_millis() / Self::PRECISION.as_millis() + 1;
        let steps = u64::try_from(steps).unwrap_or(u64::MAX);
        if self.steps.load(Ordering::Relaxed) < steps {
            self.steps.store(steps, Ordering::Relaxed);
        }
    }

    /// Whether it has happened since `instant`, or less than [`Self::PRECISION`] before.
    pub(crate) fn is_since(&self, instant: Instant) -> bool {
        let steps = self.steps.load(Ordering::Relaxed);
        steps > 0 && self.origin + Duration::from_millis(steps.saturating_mul(Self::PRECISION_MS)) > instant
    }
}

/// The record of one executor id, which requests and probes share.
pub(crate) struct Host {
    /// The executor's id, as a value for the header `Leasehold-Member`.
    pub(crate) member: HeaderValue,
    /// Whether the host has answered a probe with its id, here or at another gateway.
    pub(crate) identifies: AtomicBool,
    /// Set once the host has been *vetted*. If a host answers a probe without its id, the gateway asks the leader
    /// whether any gateway has ever got that id. Vetting ends when the leader answers, or when the gateway stops
    /// waiting.
    pub(crate) vetted: SetOnce<()>,
    /// Whether a request has waited for `vetted`.
    pub(crate) is_awaited: AtomicBool,
    pub(crate) calls: FailedCalls,
    /// Whether something in front of the host's Leasehold middleware answers the probes.
    pub(crate) hides_probes: AtomicBool,
    /// When the host's application last sent anything.
    pub(crate) heard: LastTime,
    /// When it last gave its id on a new connection.
    pub(crate) identified: LastTime,
    /// When a call last failed, or had waited long for its connection.
    pub(crate) doubted: LastTime,
    /// The forwarded requests that wait because the host is overloaded.
    #[cfg(feature = "server")]
    pub(crate) queue: crate::forward::Queue,
    /// The revision at which the host last failed, or 0.
    failed_at: AtomicU64,
    /// Notified at each failure.
    failing: Notify,
}

impl Host {
    pub(crate) fn new(id: ExecutorId) -> Self {
        let member = id.to_string().try_into().expect("an id is ASCII");
        Self {
            member,
            identifies: AtomicBool::new(false),
            vetted: SetOnce::new(),
            is_awaited: AtomicBool::new(false),
            calls: FailedCalls::default(),
            hides_probes: AtomicBool::new(false),
            heard: LastTime::never(),
            identified: LastTime::never(),
            doubted: LastTime::never(),
            #[cfg(feature = "server")]
            queue: crate::forward::Queue::default(),
            failed_at: AtomicU64::new(0),
            failing: Notify::new(),
        }
    }

    /// Whether an answer with these headers counts as the application's own. If the application is known to mark its
    /// answers, an unmarked one may come from a proxy in front of it.
    pub(crate) fn is_author_of(&self, answer: &HeaderMap) -> bool {
        match answer.get(MEMBER) {
            Some(member) => *member == self.member,
            None => !self.identifies.load(Ordering::Relaxed) && !self.hides_probes.load(Ordering::Relaxed),
        }
    }

    /// Records that a call has failed. The host is then probed at once.
    pub(crate) fn note_failed_call(&self, failure: FailedCall<'_>) {
        if self.calls.add(failure) {
            self.doubted.record();
        }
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
