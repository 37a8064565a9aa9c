//! What a gateway knows of each host besides its shards: whether it has failed, and whether it answers probes.

use crate::reachability::FailedCalls;
use http::HeaderValue;
use leasehold_model::message::RoutingTable;
use leasehold_model::routing::Failure;
use leasehold_model::{ExecutorId, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::{Notify, SetOnce};

pub(crate) struct Host {
    /// Its id, as `Leasehold-Member` has it.
    pub(crate) member: HeaderValue,
    /// Whether it has answered a probe with its id, here or at another gateway.
    pub(crate) identifies: AtomicBool,
    /// Set once the leader was asked about that.
    pub(crate) vetted: SetOnce<()>,
    /// Whether a request has waited for `vetted`.
    pub(crate) is_awaited: AtomicBool,
    pub(crate) calls: FailedCalls,
    /// Whether something in front of its middleware answers the probes.
    pub(crate) hides_probes: AtomicBool,
    /// The revision of its last failure.
    failed_at: AtomicU64,
    failing: Notify,
}

impl Host {
    pub(crate) fn new(id: ExecutorId) -> Self {
        let member = id.to_string().try_into().expect("an id is ASCII");
        let (identifies, vetted, is_awaited, calls, hides_probes, failed_at, failing) = Default::default();
        Self { member, identifies, vetted, is_awaited, calls, hides_probes, failed_at, failing }
    }

    pub(crate) fn has_failed_since(&self, revision: Revision) -> bool {
        self.failed_at.load(Ordering::Acquire) > revision.0
    }

    /// Resolves when it has lapsed or crashed after the table of `revision` was made.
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
    pub(super) fn get(&self, id: ExecutorId) -> Arc<Host> {
        if let Some(host) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(&id) {
            return Arc::clone(host);
        }
        let host = Arc::new(Host::new(id));
        Arc::clone(self.0.write().unwrap_or_else(PoisonError::into_inner).entry(id).or_insert(host))
    }

    pub(super) fn note(&self, failure: Failure) {
        let host = self.get(failure.executor);
        host.failed_at.fetch_max(failure.revision.0, Ordering::AcqRel);
        host.failing.notify_waiters();
    }

    /// Takes in a table that replaces `before`. Hosts that have left are forgotten once nothing uses them.
    pub(super) fn follow(&self, before: &RoutingTable, table: &RoutingTable) {
        let mut hosts = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if hosts.len() > 2 * table.owners.len() {
            let present = BTreeSet::from_iter(table.owners.iter().map(|owner| owner.executor));
            hosts.retain(|id, host| present.contains(id) || Arc::strong_count(host) > 1);
        }
        // A store that was restored counts its revisions again.
        if table.revision < before.revision {
            hosts.values().for_each(|host| host.failed_at.store(0, Ordering::Release));
        }
    }
}
