//! Sums up the cluster for the operator: the first sentence of `status`, and whether a process may be restarted.
//!
//! The sentence says how many shards are not served, in doubt or moving, the worst first. A shard is *in doubt* if it
//! has an owner, but the leader has reason to think that the owner does not serve it.

use super::reports::list;
use super::status::{UNCONFIRMED, sorted};
use super::{View, millis};
use crate::history::History;
use crate::ids::{ExecutorId, ShardId};
use crate::report::{Level, Summary, span};
use crate::state::{ClusterState, ShardState};
use crate::status::{ClusterStatus, ExecutorStatus};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Each executor renews within a third of its lease. A renewal counts as missed this long after that, or a sixth of a
/// lease after it if that is less.
const LATE: Duration = Duration::from_millis(500);

/// The cluster at one moment.
#[derive(Debug, Clone)]
pub struct ClusterOverview {
    /// The full status, except that it lists neither the managers nor the store's members.
    pub status: ClusterStatus,
    /// The state that it was made of.
    pub state: Arc<ClusterState>,
    /// The length of a lease.
    pub lease_ms: u64,
    /// The executors whose shards are in doubt, each with the reason.
    pub doubts: BTreeMap<ExecutorId, String>,
    /// What hosts say that they cannot do.
    pub reports: BTreeMap<ExecutorId, String>,
    /// The snapshot that it was made of.
    pub view: View,
}

impl View {
    /// The cluster at this moment, which is `wall_ms` in Unix milliseconds.
    #[must_use]
    pub fn overview(&self, wall_ms: i64, history: &History) -> ClusterOverview {
        let status = self.status_by_id();
        let doubt = |it: &ExecutorStatus| Some((it.id, self.doubt(it, self.asking.contains(&it.id))?));
        let mut doubts: BTreeMap<_, _> = status.executors.iter().filter_map(doubt).collect();
        let mut status = sorted(status);
        let absent = self.add_absences(&mut status, wall_ms, history);
        self.add_details(&mut status);

        let unconfirmed = self.unconfirmed(&status, |id| doubts.contains_key(&id));
        status.notes.extend(unconfirmed.clone());
        let parts = self.sentence_parts(&status, &doubts, unconfirmed.as_deref(), wall_ms, history);
        let level = parts.first().map_or(Level::Served, |(level, _)| *level);
        let sentence = match (level, status.shard_count.get()) {
            (Level::Served, 1) => "The only shard is served.".to_owned(),
            (Level::Served, count) => format!("All {count} shards are served."),
            _ => parts.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(" "),
        };

        let set_aside = [self.set_aside_troubles(), self.problem_troubles(&status.problems)].concat();
        let restart_blocker = absent.or_else(|| unsettled(&status, &set_aside, &doubts));
        let restart_blocker = self.obstacle().or(restart_blocker).or(unconfirmed);
        status.summary = Some(Summary { sentence, level, restart_blocker });
        protect_only_taker(&mut status);

        for it in status.executors.iter().filter(|it| !self.has_reported(it.id)) {
            doubts.entry(it.id).or_insert_with(|| "has not reported to this leader yet".to_owned());
        }
        self.add_gateways(&mut status);
        let reports = self.records.reports().map(|(id, report)| match &report.unfit {
            Some(why) => (id, format!("unfit: {why}")),
            None => (id, format!("refused shards: {}", report.refusals.len())),
        });
        ClusterOverview {
            status,
            state: Arc::clone(&self.state),
            lease_ms: millis(self.settings.shortest_lease()),
            doubts,
            reports: reports.collect(),
            view: self.clone(),
        }
    }

    /// The parts of the first sentence, each with its level, the worst first. Empty if every shard is served.
    fn sentence_parts(
        &self,
        status: &ClusterStatus,
        doubts: &BTreeMap<ExecutorId, String>,
        unconfirmed: Option<&str>,
        wall_ms: i64,
        history: &History,
    ) -> Vec<(Level, String)> {
        if let Some(why) = self.obstacle() {
            return vec![(Level::InDoubt, format!("The leader cannot tell which shards are served: {why}."))];
        }

        let mut parts = Vec::new();
        parts.extend(self.unserved(status, history).map(|text| (Level::NotServed, text)));
        let (stuck, loading): (Vec<_>, Vec<_>) =
            self.loading_part().into_iter().partition(|(level, _)| *level == Level::NotServed);
        parts.extend(stuck);
        if parts.is_empty() {
            parts.extend(self.long_outage(wall_ms, history).map(|text| (Level::NotServed, text)));
        }

        parts.extend(self.in_doubt(status, doubts, &self.asking).map(|text| (Level::InDoubt, text)));
        parts.extend(unconfirmed.map(|text| (Level::InDoubt, format!("{text}."))));

        parts.extend(self.moving(status, history).map(|text| (Level::Moving, text)));
        parts.extend(loading);
        parts
    }

    fn missed_renewal(&self, executor: &ExecutorStatus) -> bool {
        let lease = self.fleet().lease_length(executor.id);
        executor.lease_remaining_ms < millis(lease * 2 / 3 - LATE.min(lease / 6))
    }

    /// Why an executor may not be serving its shards. The text follows its name.
    fn doubt(&self, executor: &ExecutorStatus, asking: bool) -> Option<String> {
        let record = self.records.get(executor.id)?;
        if !self.guard.is_open() {
            return None;
        }

        let missed = self.missed_renewal(executor);
        Some(if executor.superseded {
            "was superseded by a newer process".to_owned()
        } else if missed && asking {
            format!("has no answer: {UNCONFIRMED}")
        } else if let Some(unheard) = self.fleet().deaf_for(executor.id) {
            format!("has not heard its grants for {}", span(millis(unheard)))
        } else if let Some(extension) = self.extension(executor.id) {
            extension
        } else if missed || self.placement.health.missed_roll_call(executor.id) {
            format!("has been silent for {}", span(millis(self.now.since(record.heard_at.unwrap_or(self.began)))))
        } else if let Some(overdue) = self.overdue_report(executor.id) {
            overdue
        } else if executor.condition.oplog_failing_ms > 0 {
            format!("has been unable to write for {}", span(executor.condition.oplog_failing_ms))
        } else if self.state.lacks_tunnel(executor.id) {
            "has no tunnel".to_owned()
        } else if record.is_found() == Some(false) {
            format!("does not answer at {}", executor.address)
        } else if let Some(doubt) = self.unreachable_doubt(executor) {
            doubt
        } else {
            let lag = executor.lagging_ms.filter(|lag| *lag > millis(self.settings.lag_after()))?;
            format!("has not acknowledged its shards for {}", span(lag))
        })
    }

    /// The start of a sentence about `count` shards, such as `3 of 64 shards are`.
    pub(super) fn subject(&self, count: usize) -> String {
        format!("{count} of {} shards {}", self.state.shard_count, if count == 1 { "is" } else { "are" })
    }

    fn unserved(&self, status: &ClusterStatus, history: &History) -> Option<String> {
        let mut shards = self.refused_by_all();
        if status.totals.unassigned > 0 {
            shards.retain(|shard| self.state.shard(*shard).is_some_and(|row| row.state != ShardState::Unassigned));
            shards.extend(self.state.shards().filter(|(_, row)| row.state == ShardState::Unassigned).map(|it| it.0));
        }
        shards.extend(self.withheld());
        if shards.is_empty() {
            return None;
        }

        let subject = self.subject(shards.len());
        let age = age(self.now, shards.into_iter(), history);
        Some(format!("{subject} not served{age}: {}.", self.why_unassigned(None)))
    }

    fn in_doubt(
        &self,
        status: &ClusterStatus,
        doubts: &BTreeMap<ExecutorId, String>,
        asking: &BTreeSet<ExecutorId>,
    ) -> Option<String> {
        let owners = || status.executors.iter().filter(|it| it.owned > 0 && doubts.contains_key(&it.id));
        let left = span(owners().map(|it| it.lease_remaining_ms).max()?);

        let takes = |it: &ExecutorStatus| !it.draining && !doubts.contains_key(&it.id) && !self.fleet().is_unfit(it.id);
        let lapses = |it: &ExecutorStatus| {
            self.missed_renewal(it) && !asking.contains(&it.id) && self.extension(it.id).is_none()
        };
        let outlook = if !owners().all(lapses) || self.reconciliation.is_some() {
            String::new()
        } else if self.pass_trouble.is_some() {
            " Nothing can move until the store takes writes again.".to_owned()
        } else if status.executors.iter().any(takes) {
            format!(" Without a renewal, others take over within {left}.")
        } else {
            " No other executor can take over.".to_owned()
        };

        let reasons = list(owners().map(|it| format!("{} {}", it.name, doubts[&it.id])), "; ");
        Some(format!("{} in doubt: {reasons}.{outlook}", self.subject(owners().map(|it| it.owned as usize).sum())))
    }

    fn moving(&self, status: &ClusterStatus, history: &History) -> Option<String> {
        let releasers = || status.executors.iter().filter(|it| it.releasing > 0);
        let left = span(releasers().map(|it| it.lease_remaining_ms).max()?);
        let age = age(self.now, releasers().flat_map(|it| self.state.held_by(it.id).releasing.iter()), history);
        let names = list(releasers().map(|it| it.name.to_string()), ", ");
        let subject = self.subject(status.totals.releasing as usize);
        Some(format!("{subject} moving{age}: {names} must let go first, or stay silent for {left}."))
    }
}

/// The longest time for which any of `shards` has not been served, as ` (for 3.0 s)`. Empty if that is unknown.
fn age(now: Tick, shards: impl Iterator<Item = ShardId>, history: &History) -> String {
    let since = shards.filter_map(|shard| history.not_served_since(shard)).min();
    since.map(|since| format!(" (for {})", span(millis(now.since(since))))).unwrap_or_default()
}

/// Why no executor may be restarted now, judging only by the executors that are present. `set_aside` has the troubles
/// about parked shards, bad shards and the hosts' own problems. Those block no restart, because fixing them may need
/// one.
fn unsettled(status: &ClusterStatus, set_aside: &[String], doubts: &BTreeMap<ExecutorId, String>) -> Option<String> {
    let ClusterStatus { executors, troubles, .. } = status;
    if let Some(executor) = executors.iter().find(|it| doubts.contains_key(&it.id)) {
        Some(format!("{} {}", executor.name, doubts[&executor.id]))
    } else if troubles.len() > status.missing_executors.len() + set_aside.len() {
        // The troubles about missing executors come last. `add_absences` decides whether those block a restart.
        troubles.iter().find(|it| !set_aside.contains(it)).cloned()
    } else if status.totals.unassigned + status.totals.releasing + status.loading() > status.set_aside {
        let loader = executors.iter().find(|it| it.loading > 0);
        Some(
            loader
                .map_or_else(|| "not every shard is served".to_owned(), |it| format!("{} is loading shards", it.name)),
        )
    } else if let Some(moves @ 1..) = status.placement.as_ref().map(|it| it.planned_moves) {
        let subject = if moves == 1 { "1 move is".to_owned() } else { format!("{moves} moves are") };
        Some(format!("{subject} planned or being prepared"))
    } else {
        let behind = executors.iter().find(|it| it.lagging_ms.is_some());
        behind.map(|it| format!("{} has not acknowledged its shards yet", it.name))
    }
}

/// Blocks restarts if only one executor is not drained, because no other executor could take its shards.
fn protect_only_taker(status: &mut ClusterStatus) {
    let executors = &status.executors;
    let mut takers = executors.iter().filter(|it| !it.draining);
    if let Some(only) = takers.next()
        && takers.next().is_none()
        && let Some(Summary { restart_blocker: blocker @ None, .. }) = &mut status.summary
    {
        let which = if executors.len() > 1 { " that is not drained" } else { "" };
        *blocker = Some(format!("{} is the only executor{which}", only.name));
        status.only_taker = Some(only.name.clone());
    }
}
