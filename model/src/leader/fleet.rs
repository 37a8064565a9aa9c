//! Answers questions about the executors at one instant, such as whether one renews or may take shards.
//!
//! The answers combine the stored state, the leader's records and the leases. The planner and `status` both ask here,
//! so they judge an executor alike.

use super::Settings;
use super::leases::{self, Lease};
use super::records::Records;
use crate::health::{Health, Objection};
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::{Hosts, Input};
use crate::progress::Progress;
use crate::state::ClusterState;
use crate::time::Tick;
use std::time::Duration;

/// All executors, as the leader knows them at `now`.
#[derive(Clone, Copy)]
pub(super) struct Fleet<'a> {
    pub now: Tick,
    pub settings: &'a Settings,
    pub state: &'a ClusterState,
    pub records: &'a Records,
    pub leases: &'a leases::Table,
}

impl Hosts for Fleet<'_> {
    /// Why `id` should be given no shard, going by its connections and its renewals.
    fn objection(&self, id: ExecutorId) -> Option<Objection> {
        let Some(record) = self.records.get(id) else { return Some(Objection::Unregistered) };
        // If no executor at all answers at its address, the fault is probably on the leader's side. Then it is held
        // against no executor.
        let some_are_found = || self.records.iter().any(|(_, other)| other.is_found() == Some(true));

        if self.state.lacks_tunnel(id) {
            Some(if self.records.gone.contains(&id) { Objection::Gone } else { Objection::NoTunnel })
        } else if self.records.reachability.is_emptied(id) {
            Some(Objection::Emptied)
        } else if record.is_unreported() {
            Some(Objection::Unreported)
        } else if !record.talks(self.now, self.half_lease(id)) {
            Some(Objection::Silent)
        } else if self.unheard_for(id).is_some() {
            Some(Objection::Deaf)
        } else if record.lags(self.now, self.settings.lag_after()) {
            Some(Objection::Lagging)
        } else if record.is_found() == Some(false) && some_are_found() {
            Some(Objection::NotFound)
        } else {
            self.records.reachability.objection(id)
        }
    }

    fn heard_at(&self, id: ExecutorId) -> Option<Tick> {
        self.records.get(id)?.heard_at
    }

    fn report(&self, id: ExecutorId) -> Option<&HostReport> {
        self.records.get(id)?.report()
    }

    fn progress(&self, id: ExecutorId) -> Option<&Progress> {
        self.records.get(id)?.progress.as_deref()
    }

    fn all_reported(&self) -> bool {
        self.records.all_reported()
    }
}

impl Fleet<'_> {
    /// The length of the leases that `id` is granted.
    pub fn lease_length(self, id: ExecutorId) -> Duration {
        self.leases.get(id).map_or(self.settings.lease.as_duration(), Lease::length)
    }

    fn half_lease(self, id: ExecutorId) -> Duration {
        self.lease_length(id) / 2
    }

    /// How long a grant to `id` has gone unacknowledged. `None` unless that is over half a lease, by when a renewal
    /// should have acknowledged it.
    fn unheard_for(self, id: ExecutorId) -> Option<Duration> {
        Some(self.leases.get(id)?.unheard_for(self.now)).filter(|unheard| *unheard > self.half_lease(id))
    }

    /// Whether `id` keeps renewing: it is not superseded, and the leader has heard from it within half a lease.
    pub fn renews(self, id: ExecutorId) -> bool {
        self.state.executor(id).is_some_and(|row| !row.superseded)
            && self.records.get(id).is_some_and(|record| record.talks(self.now, self.half_lease(id)))
    }

    /// For how long `id` has been *deaf*: its renewals arrive, but show that it does not receive the grants. `None`
    /// unless that has lasted for over half a lease.
    pub fn deaf_for(self, id: ExecutorId) -> Option<Duration> {
        let asks_again =
            self.records.get(id)?.talks(self.now, self.half_lease(id)) && self.leases.get(id)?.missed_a_grant();
        if asks_again { self.unheard_for(id) } else { None }
    }

    fn has_refused(self, id: ExecutorId, shard: ShardId) -> bool {
        self.report(id).is_some_and(|report| report.refusals.contains_key(&shard))
    }

    /// The planner's input, with the wall-clock time set to 0. Only the expiry of pins depends on that time, so do not
    /// use this input for questions about pins.
    fn input(&self) -> Input<'_> {
        Input { state: self.state, hosts: self, now: self.now, now_ms: 0 }
    }

    /// Whether some executor could take shards: it is not leaving or unfit, is heard, and is reachable.
    pub fn has_taker(self) -> bool {
        let takes = |id| self.objection(id).or_else(|| Health::against_keeping(&self.input(), id)).is_none();
        self.state.executors().any(|(id, _)| takes(id))
    }

    pub fn is_unfit(self, id: ExecutorId) -> bool {
        self.report(id).is_some_and(|report| report.unfit.is_some())
    }

    /// Whether `shard` has an owner that has not refused it.
    pub fn is_accepted(self, shard: ShardId) -> bool {
        self.input().is_accepted(shard)
    }

    /// The shards that nobody serves because every executor that takes shards has refused them. A shard stays in this
    /// list while one of those executors tries it again.
    pub fn refused_by_all(self, health: &Health) -> Vec<ShardId> {
        let input = self.input();
        let takes = |id| Health::against_keeping(&input, id).is_none() && health.takers(&input).may_gain(id);

        // Start with the refusals of any one such executor.
        let Some((_, report)) = self.records.reports().find(|(id, _)| takes(*id)) else { return Vec::new() };
        let is_unserved = |shard: &ShardId| {
            self.state.shard(*shard).is_some() && !self.is_accepted(*shard) && !health.is_parked(self.state, *shard)
        };
        let mut unserved: Vec<_> = report.refusals.keys().copied().filter(is_unserved).collect();

        // Keep those that all the others have refused too.
        let mut takers = self.records.iter().map(|(id, _)| id).filter(|id| takes(*id));
        while !unserved.is_empty()
            && let Some(id) = takers.next()
        {
            unserved.retain(|shard| self.has_refused(id, *shard));
        }
        unserved
    }
}
